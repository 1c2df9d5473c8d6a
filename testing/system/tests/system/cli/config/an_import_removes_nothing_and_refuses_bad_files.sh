#!/bin/bash -e
start_cluster --secure; export PANDO_CREDENTIAL=$PWD/data/credentials/admin.root.pem
pando mkdir -p /ml /team/dir /other; pando quota set /ml --bytes 1G; pando user add ann --path /ml --ro
pando config export >config.json
pando quota set /ml --files 5000; pando user add ann --path /ml --rw
pando config export >before; pando config import config.json; pando config export | diff before -

pando ln -s /other /team/link
for path in /team/link /team/link/new; do
  echo '{"format": 1, "directories": [{"path": "'$path'", "max_files": 7}]}' >linked
  says 'is a symlink' pando config import linked
done
pando config export | diff before -; [ -z "$(pando ls /other)" ]

truncate -s 200M archive; says 'has more than 32.00 MiB' pando config import archive
printf '\xff' >binary; says 'is no text' pando config import binary
echo '{"format": 1, "revoked_names": ["osd.\u001b[2J"]}' | pando config import - 2>message || true
grep -F 'osd.' message; fails grep $'\e' message
