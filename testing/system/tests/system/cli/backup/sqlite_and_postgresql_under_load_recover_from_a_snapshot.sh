#!/bin/bash -e
start_cluster; start_mount a; start_mount b; mkdir -p a/db/pg socket; chown postgres a/db/pg socket
PATH=$PATH:$(echo /usr/lib/postgresql/*/bin | tr ' ' :); export PGHOST=$PWD/socket PGUSER=postgres
server() { setpriv --reuid postgres --regid postgres --clear-groups "$@"; }
start_server() { server pg_ctl start -t 200 -D "$1" -o "-k $PGHOST -c listen_addresses= -c shared_buffers=1MB"; }
server initdb --no-sync --data-checksums a/db/pg; start_server a/db/pg
psql -c 'create table t (id int primary key, n int, pad text); insert into t select generate_series(1, 5000), 0'
move="update t set n = n - 1, pad = repeat('x', 99) where id = :a; update t set n = n + 1 where id = :b; commit;"
printf '\\set a random(1, 2500)\n\\set b random(2501, 5000)\nbegin;\n%s\n' "${move//; /;$'\n'}" >transfer
pgbench -n -T 200 -f transfer & loads=($!)
for mode in wal delete; do
  sqlite3 a/db/$mode "pragma journal_mode = $mode; create table t (n, pad); create index i on t (pad)"
  yes 'begin; insert into t values (1, randomblob(3000)); insert into t values (-1, randomblob(3000)); commit;' |
    sqlite3 a/db/$mode & loads+=($!)
done
has_grown() { [ "$(stat -c %s a/db/delete)" -gt "$1" ]; }
for round in 1 2; do wait_for has_grown $((round * 300000)); pando clone /db /copy$round; done
kill "${loads[@]}"; server pg_ctl stop -m immediate -D a/db/pg
for copy in b/copy1 b/copy2; do
  for mode in wal delete; do
    [ "$(sqlite3 $copy/$mode 'pragma integrity_check; select sum(n), count(*) > 0 from t' | xargs)" = "ok 0|1" ]
  done
  rm $copy/pg/postmaster.pid; start_server $copy/pg
  [ "$(psql -At -c 'select sum(n), count(*), max(n) > 0 from t')" = "0|5000|t" ]
  pg_amcheck --install-missing --heapallindexed -t t; server pg_ctl stop -m immediate -D $copy/pg
done
