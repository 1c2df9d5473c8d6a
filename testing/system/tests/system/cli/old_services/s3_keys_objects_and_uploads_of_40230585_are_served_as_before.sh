#!/bin/bash -e
# shellcheck source=/dev/null
. "$fixtures/s3.sh"; gateway=127.0.0.1:$free_port
env -u PANDO_CREDENTIAL pando s3 serve /buckets --keys keys --listen "$gateway" &
wait_for s3 GET bucket
describe_bucket | diff - "$fixtures/s3.txt"

# The upload has the parts and the headers of the object `in-parts`.
complete_upload bucket/unfinished "$(s3 GET 'bucket?uploads=' | element UploadId)"
headers_of() { describe_object "bucket/$1" | cut -d' ' -f2- | grep -v ^last-modified; }
headers_of in-parts >expected; headers_of unfinished | diff - expected
s3 GET 'bucket?uploads=' >uploads; fails grep '<Upload>' uploads
pando --json stat /buckets/bucket/unfinished | jq -e '.uid == 1000 and .gid == 1001'

# A directory that a PUT has made goes with its last key.
s3 DELETE bucket/dir/large; says ENOENT pando stat /buckets/bucket/dir
