#!/bin/bash -e
start_cluster --mds 2; make_base; pando quota set /ci/base --bytes 1G; pando snapshot create /ci/base v1
mkdir early; pando run /ci/base --at early -- sh -ec 'touch $here/started; until [ -e $here/promoted ]; do sleep 0.1; done; grep base file; cat deep/er/aa' &
wait_for test -e started
job --promote -- sh -c 'echo first >file; rm -r deep; chmod 750 .'; touch promoted; wait $!
exits 3 job --promote -- sh -c 'echo failed >file; exit 3'
job -- sh -ec '[ "$(ls) $(cat file) $(stat -c %a .)" = "file first 750" ]'
pando quota ls | grep /ci/base; [ "$(pando cat /ci/base/.snapshots/v1/file)" = base ]

exits 125 job --promote -- sh -c 'echo second >file; echo other | pando put - /ci/base/other' 2>message
grep 'has changed meanwhile, for example at ./other' message; kept=$(grep -o '/ci/base.run-[0-9]*' message)
[ "$(pando cat /ci/base/file "$kept/file" | xargs)" = 'first second' ]
[ "$(pando diff "$kept" | xargs)" = 'M file' ]
says 'cannot be changed' pando run /ci/base/.snapshots/v1 --at src --promote -- true
says 'only the owner' pando --uid 7 run /ci/base --at src --promote -- true; pando fsck
