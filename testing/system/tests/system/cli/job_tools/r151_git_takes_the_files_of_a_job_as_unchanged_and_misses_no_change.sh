#!/bin/bash -e
start_cluster; make_base; pando mount --background /ci/base src
export GIT_CONFIG_GLOBAL=/dev/null GIT_CONFIG_COUNT=1 GIT_CONFIG_KEY_0=user.name GIT_CONFIG_VALUE_0=test EMAIL=test@example.invalid
(cd src; echo twin >twin; find . -type f | xargs touch -d 2001-02-03; git init -q; git add .; git commit -qm first)
cat >is_fresh <<'END'
          git diff-files --quiet && [ -z "$(git config core.checkStat)" ]
END
job -- sh -ec '. $here/is_fresh; echo test >file; git status --short | grep "M file"; git commit -am second; git log | grep "Author: test"'
[ "$(git -C src rev-list --count HEAD)" = 1 ]
# The new content has the size and the time of the old one.
job -- sh -ec "mv twin file; git status --short | grep 'M file'"
# Only the ctime shows a write in place, and git compares whole seconds.
is_later() { [ "$(date +%s)" -gt "$(stat -c %Z src/file)" ]; }; wait_for is_later
job -- sh -ec "cp -p twin file; git status --short | grep 'M file'"
for n in 1 2; do job --promote -- sh -ec ". $here/is_fresh; echo $n >file; touch -d 2001-03-0$n file; git commit -am $n"; done
job -- sh -ec '. $here/is_fresh; grep 2 file; stat -c %i twin >$here/shown
          [ "$(ls -i deep/er)" = "$(cd deep/er; ls -di *)" ]; [ -z "$(find . -printf "%i\n" | sort | uniq -d)" ]'
# Backups rely on new numbers, so other mounts show those.
[ "$(stat -c %i src/twin)" != "$(<shown)" ]
