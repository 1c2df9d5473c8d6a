#!/bin/bash -e
start_cluster --mds 2; pando setting set balancer_mode off
pando mkdir /target /quota /trash /tracked /snapshot /schedule /source /base; mkdir job
pando subtree split /target
for dir in $(seq 40); do pando mkdir "/$dir"; pando mv "/$dir" "/target/$dir"; done
when_full() { pando setting set max_subtrees "$(pando --json subtree ls | wc -l)"; pando "$@"; }
when_full quota set /quota --files 1
when_full trash on /trash
when_full du --track /tracked
when_full snapshot create /snapshot
when_full snapshot schedule /schedule --every 1h --keep 1d
when_full clone /source /clone
when_full run /base --at job --promote -- touch built; pando stat /base/built
pando fsck
