#!/bin/bash -e
# shellcheck source=/dev/null
. "$fixtures/../40230585/s3.sh"; gateway=127.0.0.1:$free_port
env -u PANDO_CREDENTIAL pando s3 serve /buckets --keys keys --listen "$gateway" &
wait_for s3 GET bucket
{ describe_bucket; s3 GET 'cache?lifecycle='; echo; } | diff - "$fixtures/s3.txt"
id_of() { s3 GET "${1%/*}?prefix=${1#*/}&uploads=" | element UploadId; }
s3 GET 'bucket/in-parts?partNumber=1' >first; s3 GET 'bucket/in-parts?partNumber=2' >last

# The upload has the parts and the headers of the object `in-parts`.
complete_upload bucket/unfinished "$(id_of bucket/unfinished)"
headers_of() { describe_object "bucket/$1" | cut -d' ' -f2- | grep -v ^last-modified; }
headers_of in-parts >expected; headers_of unfinished | diff - expected

# The missing part goes into its slot, so the shared file of the upload becomes the object.
id=$(id_of cache/with-gap); head -c 5M /dev/urandom >middle
shared=$(pando --json ls -l /buckets/cache/.pando-s3-1000/"$id" | jq 'select(.name == "data").ino')
s3 PUT "cache/with-gap?partNumber=2&uploadId=$id" --upload-file middle; complete_upload cache/with-gap "$id"
s3 GET cache/with-gap | cmp - <(cat first middle last)
pando --json stat /buckets/cache/with-gap | jq -e ".ino == $shared and .uid == 1000 and .gid == 1001"

complete_upload cache/resent "$(id_of cache/resent)"; s3 GET cache/resent >resent
cmp -n 5M resent first; tail -c +$((5 * 1024 * 1024 + 1)) resent >second
grep -q '^second attempt, ' second; [ "$(wc -c <second)" = 1000 ]
for bucket in bucket cache; do s3 GET "$bucket?uploads=" >uploads; fails grep '<Upload>' uploads; done
s3 DELETE bucket/dir/large; says ENOENT pando stat /buckets/bucket/dir
