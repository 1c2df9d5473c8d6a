# shellcheck shell=bash
# S3 requests, for make.sh and for the test. The current directory has `keys/ci.key`, and $gateway is HOST:PORT.

key_field() { sed -n "s/^$1 = //p" keys/ci.key; }
# s3 METHOD PATH [FLAGS OF CURL]. An old curl signs a query as it is, so sort its parameters, and give each one a `=`.
s3() {
    curl --silent --show-error --fail-with-body --noproxy '*' --aws-sigv4 aws:amz:us-east-1:s3 \
        --user "$(key_field access_key):$(key_field secret_key)" --header 'x-amz-content-sha256: UNSIGNED-PAYLOAD' \
        --request "$1" "http://${gateway:?}/$2" "${@:3}"
}
# Prints the text of each XML element with this name.
element() { grep -o "<$1>[^<]*" | cut -d'>' -f2; }
# complete_upload PATH ID joins all parts that the gateway lists.
complete_upload() {
    local parts
    parts=$(s3 GET "$1?uploadId=$2" | element ETag |
        awk '{ printf "<Part><PartNumber>%d</PartNumber><ETag>%s</ETag></Part>", NR, $0 }')
    s3 POST "$1?uploadId=$2" --header 'content-type: application/xml' \
        --data-binary "<CompleteMultipartUpload>$parts</CompleteMultipartUpload>"
}
# Prints the headers of an object that do not depend on the request, and the MD5 of its content.
describe_object() {
    s3 GET "$1" --header 'x-amz-checksum-mode: ENABLED' --dump-header headers --output body
    { tr -d '\r' < headers | grep ': ' | grep -v '^date: \|^x-amz-request-id: '; echo "md5: $(md5sum < body | cut -c-32)"; } |
        LC_ALL=C sort | sed "s|^|$1 |"
}
# Prints all objects of the bucket, and its unfinished upload.
describe_bucket() {
    local key id
    s3 GET 'bucket?list-type=2' | element Key | sed 's/^/key /'
    for key in with-headers dir/large empty-dir/ in-parts 'in-parts?partNumber=2' from-a-file; do
        describe_object "bucket/$key"
    done
    key=$(s3 GET 'bucket?uploads=' | element Key)
    id=$(s3 GET 'bucket?uploads=' | element UploadId)
    s3 GET "bucket/$key?uploadId=$id" | element ETag | sed "s|^|upload $key $id |"
}
