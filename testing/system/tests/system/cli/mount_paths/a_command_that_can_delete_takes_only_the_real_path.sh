#!/bin/bash -e
start_cluster; mkdir src; pando mkdir -p /data/sub /team; echo x | pando put - /data/sub/f; pando ln -s /data /team/link
pando snapshot create /data/sub v1; pando trash on /data/sub
says() { ! "${@:2}" 2>message && grep -e "$1" message; }
for line in "rm -r PATH" "expiry set PATH --age 1s" "expiry rm PATH" "trash on PATH" "trash empty PATH" "snapshot rm PATH v1" \
  "snapshot rollback PATH v1" "snapshot schedule PATH --every 1s --keep 1s" "clone --keep 1s PATH" "mirror promote PATH" \
  "run PATH --at src --promote -- rm f"; do
  read -ra words <<<"$line"
  for path in . data/sub '' /team/../data/sub; do fails pando "${words[@]/PATH/$path}"; done
  says 'whole path' pando "${words[@]/PATH/data/sub}"; says symlink pando "${words[@]/PATH//team/link/sub}"
done
says symlink pando expiry set /team/link --age 1s; says symlink pando mirror run /team "pando://$PANDO_MONS/team/link/sub"
says 'not in the job' pando run /team --at src -- "$PANDO" mkdir new
fails pando rm -r /team/link/; pando rm -r /team/link; fails pando stat /team/link
[ "$(pando cat /data/sub/f /data/sub/.snapshots/v1/f | xargs)" = 'x x' ]; [ -z "$(pando --json expiry ls)" ]
