#!/bin/bash -e
start_cluster; mkdir src other; pando mkdir /ci
job --best-effort -- sh -ec '[ -z "$(ls -A)$PANDO_BASE" ]; touch unstored'; exits 3 job --best-effort --promote -- sh -c 'exit 3'
[ -z "$(pando ls /ci)" ]
won='pando run /ci/base --at $here/other --best-effort --promote -- sh -c "mkdir dir; echo won >dir/file; ln dir/file link"'
counted_job --best-effort --promote -- sh -ec "touch lost; $won"; grep '"promotion_skipped":"/ci/base has changed' message
job -- sh -ec '[ "$(ls | xargs)" = "dir link" ]; [ link -ef dir/file ]'
is_alone() { [ "$(pando ls /ci | grep -v '^\.')" = base ]; }; wait_for is_alone
pando workspace open /ci/new --at src --best-effort; echo made >src/file; pando workspace close src --promote
[ "$(pando cat /ci/new/file)" = made ]
pando run /none/base --at src --best-effort --promote -- true 2>message; grep 'nothing was promoted.*mkdir -p' message
pando fsck
