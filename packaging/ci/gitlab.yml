# GitLab CI template that runs a job in a Pando workspace. It needs the shell executor. See docs/ci.md.
#
# A job extends `.pando`, and sets these variables:
#   PANDO_CI_BASES    the cluster directory that contains `main` and `branches`, such as /ci/app
#   PANDO_CI_PATH     where to mount the tree, such as /mnt/ci/app
#   PANDO_CI_PROMOTE  "false" if a successful push should not replace the base of its branch

variables:
  PANDO_CI_RUNNER: pando-pr

# The workflow chooses the runner, because `tags` cannot use the variables of a job's own rules.
workflow:
  rules:
    - if: $CI_PIPELINE_SOURCE == "push" && $CI_COMMIT_BRANCH == $CI_DEFAULT_BRANCH
      variables: {PANDO_CI_RUNNER: pando-main}
    - if: $CI_PIPELINE_SOURCE == "push" && $CI_COMMIT_BRANCH
      variables: {PANDO_CI_RUNNER: pando-branch}
    - when: always

.pando:
  tags: [$PANDO_CI_RUNNER]
  variables:
    # The job fetches the commit itself, because the path of GitLab's own checkout differs between runners.
    GIT_STRATEGY: none
    # The default of 5 minutes may be too short to store a large tree.
    RUNNER_AFTER_SCRIPT_TIMEOUT: 30m
  before_script:
    - ': "${PANDO_CI_BASES:?set it to a cluster directory, such as /ci/app}" "${PANDO_CI_PATH:?set it to a local directory, such as /mnt/ci/app}"'
    # A killed job leaves its workspace behind.
    - pando workspace close --force "$PANDO_CI_PATH"
    - |
      if [ "${CI_COMMIT_BRANCH:-}" = "$CI_DEFAULT_BRANCH" ]; then
        pando workspace open --job "$CI_JOB_ID" --best-effort "$PANDO_CI_BASES/main" --at "$PANDO_CI_PATH"
      else
        pando workspace open --job "$CI_JOB_ID" --best-effort "$PANDO_CI_BASES/branches" --branch="$CI_COMMIT_REF_NAME" \
          --fallback "$PANDO_CI_BASES/main" --at "$PANDO_CI_PATH"
      fi
    # The close finds the processes of the script by this variable.
    - export PANDO_STEP_OF="${PANDO_STEP_OF:-}:$PANDO_CI_PATH"
    - cd "$PANDO_CI_PATH"
    - git init -q
    - rm -f .git/index.lock
    # Without a ref, each job would fetch all history. Maintenance in the background would prevent the promotion.
    - |
      git -c gc.autoDetach=false -c maintenance.autoDetach=false fetch -q --prune --no-recurse-submodules -- "$CI_REPOSITORY_URL" \
        "+$CI_COMMIT_SHA:refs/ci/last" '+refs/tags/*:refs/tags/*'
    # The index records each file's owner. If that differs on this runner, the checkout would rewrite all files.
    - git update-index -q --unmerged --refresh
    - git checkout -qf "$CI_COMMIT_SHA"
    # Without -x, ignored files stay.
    - git clean -ffdq
    # No job may build the submodule of another commit.
    - |
      # shellcheck disable=SC2016
      [ ! -e .gitmodules ] ||
        git submodule -q foreach '[ "$sha1" = "$(git rev-parse HEAD)" ] || git -C "$toplevel" submodule -q deinit -f "$sm_path"'
  after_script:
    # A failed command ends the script, so a failed promotion must not count as one.
    - |
      if [ "$CI_JOB_STATUS" = success ] && [ "$CI_PIPELINE_SOURCE" = push ] && [ -n "${CI_COMMIT_BRANCH:-}" ] &&
        [ "${PANDO_CI_PROMOTE:-true}" = true ]; then
        pando workspace close --job "$CI_JOB_ID" --promote --skip-if-changed "$PANDO_CI_PATH" ||
          echo 'WARNING: the tree was not promoted' >&2
      fi
    - pando workspace close --job "$CI_JOB_ID" --force "$PANDO_CI_PATH"
