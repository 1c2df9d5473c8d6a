#!/bin/bash -e
for name in pinned photographed nested mounted busy first second third; do push $name -- mkdir new; done
pando run /ci/empty --at src --best-effort --promote -- true
pando clone --keep forever /ci/pinned; pando snapshot create /ci/photographed mine; pando snapshot create /ci/nested/new mine
mkdir open shown; pando workspace open /ci/busy --at open; pando mount --background /ci/mounted shown
push first -- true
count() { pando --json quota ls /ci | grep -o '"snapshots":[0-9]*' | cut -d: -f2; }
pando quota set /ci --snapshots 100; pando quota set /ci --snapshots $((2 * $(count)))
push fourth -- true; [ "$(grep -o '^pando: /ci/[a-z]*: this idle' message | cut -d/ -f3 | cut -d: -f1 | xargs)" = 'second third' ]
# The next job of an evicted branch starts from the fallback, and gets a new base.
pando quota set /ci --snapshots 100; push second -- sh -ec '[ ! -e new ]; touch again'; pando stat /ci/second/again
wait_for is_gone third

# The reserve is a quarter of the limit. It has to cover 3 snapshots, and all those of jobs, which may end at any time.
for number in {1..40}; do pando snapshot create /ci/photographed "more$number"; done
pando quota set /ci --snapshots $(($(count) + 3))
fails push fifth --max-outage 10 -- true; cat message; grep 'branches leave to other jobs' message
pando run /ci/busy --at src -- true 2>message
job --promote -- touch main 2>>message; fails grep 'the job waits' message
for name in pinned photographed nested mounted busy; do pando stat /ci/$name/new; done; pando stat /ci/empty
pando workspace close open; pando umount shown
