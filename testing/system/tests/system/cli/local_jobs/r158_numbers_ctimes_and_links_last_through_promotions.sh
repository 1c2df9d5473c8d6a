#!/bin/bash -e
start_cluster --mds 2; make_base; pando setting set acl on; pando ln /ci/base/file /ci/base/deep/twin
promotes 'echo new >file; grep new deep/twin; mkdir -p lib app/mod; echo old >lib/a; ln lib/a app/mod/a; : >lib/e; ln lib/e e
          head -c 9000000 /dev/urandom >large; truncate -s 20M sparse; echo end >>sparse; ln -s file link; mkfifo pipe; mknod null c 1 3
          setfattr -n user.a -v 1 file; setfacl -d -m u:7:rw lib; chown 7:8 lib/a; chmod 4755 lib/a; mkdir -m 555 sealed'
promotes '[ "$(stat -c %h lib/a)" = 2 ]; echo new >lib/a; grep new app/mod/a; echo more >>large; mv deep app/deep; mv app lib/app'
promotes 'touch lib/heir; setfacl -k lib; touch lib/plain; setfattr -x user.a file; mv lib/app/deep/er er; rm -r lib/app/deep'
promotes 'echo x >e; grep x lib/e; mv lib old; mv old/app lib; mv old lib/app; truncate -s 5 large; truncate -s 70000 large; rm sparse'
# The copy of a generation gives each name its own bytes, and the names stay one file.
pando clone --finish /ci/base; job -- bash -ec identify >found; diff left found
# Two clones of the same links are different files, and so is a name that was replaced.
pando snapshot create /ci/base v1; pando clone /ci/base/.snapshots/v1/lib /ci/base/copy
job -- sh -ec 'echo again >lib/mod/a; grep again lib/app/a; grep new copy/mod/a; [ "$(stat -c %h copy/app/a)" = 2 ]'
# R171: only a job can write to a name of these links.
start_mount m; says 'not permitted' sh -c 'echo lost >>m/ci/base/e'; says 'not permitted' truncate -s 0 m/ci/base/lib/mod/a
echo free >>m/ci/base/large; grep x m/ci/base/e; pando clone --split-links /ci/base /ci/split; echo free >>m/ci/split/e
pando rm /ci/base/e; echo other | pando put - /ci/base/e; job -- sh -ec 'grep x lib/app/e; grep other e'
promotes true; wait_for pando fsck
