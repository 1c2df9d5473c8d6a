#!/bin/bash -e
start_cluster; start_mount a; mkdir -p a/home/{dir/below,template/sub}; here=$PWD
    for file in dir/below/same-1 dir/same-2 template/sub/same-3 changed gone; do echo "$file 1" >a/home/$file; done
    head -c 300K /dev/urandom >a/home/same-large; ln a/home/same-large a/home/dir/same-link; chmod 4755 a/home/dir/same-2
    touch -d 1985-10-26 a/home/changed; pando clone /home/template /model; pando clone /model /home/clone
    # borg reads the file with the latest ctime again.
    touch a/home/latest
    traced() { pando backup /home -- strace -f -qq -y -e trace=read,pread64,readv,mmap -s 0 -o "$here/reads" "$@"; }
    for run in 1 2 3; do
      save $run; pando snapshot create /home s$run; restore $run restored$run
      diff <(describe a/home/.snapshots/s$run) <(describe restored$run/home)
      if [ $run = 1 ]; then grep 'pando-backup.*same-3' reads; else fails grep 'pando-backup.*same-' reads; fi
      grep 'pando-backup.*/changed' reads
      echo "changed $((run + 1))" >a/home/changed; $keep_time a/home/changed
      rm -f a/home/gone; echo new >a/home/new$run
      # The second run finds the clone unfilled, and the third one filled. Its mount has another device number.
      if [ $run = 2 ]; then ls -R a/home/clone; start_mount b; fi
      touch a/home/latest
    done
