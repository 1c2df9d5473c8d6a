#!/bin/bash -e
start_cluster --secure; export PANDO_CREDENTIAL=$PWD/data/credentials/admin.root.pem
start_mount a; mkdir -p a/d/{sub,closed}; echo text | tee a/d/{sub,closed}/{file,secret}
chown -R 1234 a/d/{sub,closed}; chmod 600 a/d/sub/secret; chmod 700 a/d/closed
ln a/d/sub/file a/d/closed/twin; pando snapshot create /d one
for user in kept revoked later 'squashed --root-squash'; do
  read -ra words <<<"$user"
  pando user add "${words[@]}" --path /d --dir data/credentials; user=${user% *}; mkdir "$user"
  pando mount --background -o allow_other,credential="data/credentials/$user.pem" /d/.snapshots/one "$user"
  as_user grep -r text "$user"
done
cat squashed/sub/file; for path in sub/secret closed/file; do says denied cat squashed/$path; done
says denied ls squashed/closed; as_user ls -l squashed/closed; cat squashed/sub/file
cat later/sub/secret; pando user add later --root-squash --dir data/credentials
wait_for says denied cat later/sub/secret; as_user cat later/sub/secret || true; says denied cat later/sub/secret
exec 7<revoked/sub/file 8<kept/sub/file
reads() { perl -e 'sysseek STDIN, 0, 0; exit !sysread STDIN, $_, 1' <&"$1"; }
reads 7; pando user revoke revoked; wait_for fails reads 7; wait_for fails cat revoked/sub/secret
reads 8; pando snapshot rm /d one; pando snapshot create /d one
wait_for fails reads 8; for mount in kept squashed; do wait_for says Stale cat $mount/sub/file; done
