#!/bin/bash -e
start_cluster; make_base; touch plain
refuses() { exits 125 pando run "${@:2}" -- touch "$here/ran" 2>message; grep -e "$1" message; [ ! -e ran ]; }
refuses 'directory in the cluster' /missing --at src
refuses 'not a directory' /ci/base/file --at src
refuses mkdir /ci/base --at missing; refuses 'not a directory' /ci/base --at plain; refuses 'would hide' /ci/base --at /
refuses 'unknown mount option' /ci/base --at src -o bad; refuses 'as the base' /ci/base --at src -o subdir=deep
refuses 'with --in' / --at src --promote
has_no_clones
# A user namespace can forbid further ones.
unshare --map-root-user sh -c 'echo 0 >/proc/sys/user/max_user_namespaces
          exec setpriv --bounding-set -all --inh-caps -all pando run /ci/base --at src -- touch $here/ran' 2>message || true
grep 'allow user namespaces' message; [ ! -e ran ]
