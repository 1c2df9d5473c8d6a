#!/bin/bash -e
start_cluster; start_mount a; mkdir a/t; pando trash on /t
# fill DIR makes a tree from which other programs have removed names a moment ago.
fill() {
  mkdir -p "$1"/sub/deep; touch "$1"/{one,two,old,sub/three,sub/deep/four}; rm "$1/old"
  sqlite3 "$1/db" 'create table t(x); insert into t values (7)'
}
is_whole() {
  [ "$(cd "$1"; find . -type f | sort | xargs)" = "./db ./one ./sub/deep/four ./sub/three ./two" ]
  [ "$(sqlite3 "$1/db" 'select x from t')" = 7 ]
}
check() { pando trash restore "/t/$1" >out 2>warnings; is_whole "a/t/$1"; grep "$1/db-journal" out; [ ! -s warnings ]; }
fill a/t/rm; rm -rf a/t/rm
pando trash restore --dry-run /t/rm >plan; [ ! -e a/t/rm ]
grep 'leave out.*sqlite3 */t/rm/db-journal' plan; grep '^restore.* rm */t/rm/sub/three' plan
check rm
pando trash restore /t/rm --since 10min --to /t/all; ls a/t/all/db-journal a/t/all/old
# A wrong `rsync --delete` has replaced one file, and removed another.
mkdir a/t/synced; echo old | tee a/t/synced/{a,b}; echo new >a/t/new; mv a/t/new a/t/synced/a; rm a/t/synced/b
pando trash restore /t/synced --to /t/part | grep 'a rename has replaced them.*: 1'
pando trash restore /t/synced --since 10min --to /t/before; [ "$(cat a/t/before/a)" = old ]
fill a/t/sdk; pando rm -r /t/sdk; check sdk
fill a/t/exec; find a/t/exec -depth -exec rm -d {} ';'; check exec
fill a/t/xargs; find a/t/xargs -depth | xargs -n 2 sh -c 'rm -d "$@"; true' sh; check xargs
# The first `rm` cannot finish.
fill a/t/twice; chown -R 1234 a/t/twice; chown 0 a/t/twice/sub/deep
fails as_user rm -rf a/t/twice; rm -rf a/t/twice; check twice
# One program commits, and then removes the tree in threads.
fill a/t/own; python3 -c "if True:
          import concurrent.futures, os, sqlite3
          with sqlite3.connect('a/t/own/db') as db: db.execute('create table u(x)')
          with concurrent.futures.ThreadPoolExecutor(3) as pool:
            for top, _, files in os.walk('a/t/own', topdown=False):
              list(pool.map(os.remove, [top + '/' + name for name in files])); os.rmdir(top)"
check own
# The directory stays, and its database is still busy.
fill a/t/living; find a/t/living -mindepth 1 ! -name db -delete; sqlite3 a/t/living/db 'create table u(x)'; check living
# Nobody can tell whether `find` has begun this deletion.
fill a/t/steps; find a/t/steps -type f -delete; rm -r a/t/steps
pando trash restore /t/steps >out; grep 'may have been deleted earlier' out; grep 'restore /t/steps/db ' out; [ ! -e a/t/steps/db ]
eval "$(grep 'all of them' out)"; is_whole a/t/steps
# The last deletion in this directory is the commit.
mkdir a/t/app; sqlite3 a/t/app/db 'create table t(x); insert into t values (7)'
pando trash restore /t/app | grep 'restore /t/app/db-journal'; [ "$(ls a/t/app)" = db ]
