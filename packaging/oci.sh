# shellcheck shell=bash
# Writes images in the OCI layout, without a container engine.

# Stores standard input as a blob in the layout $1, and prints its descriptor with the media type $2, without its braces.
add_blob() {
  local sum
  cat >"$1/blob"
  sum="$(sha256sum "$1/blob" | cut -d' ' -f1)"
  printf '"mediaType":"application/vnd.oci.image.%s","digest":"sha256:%s","size":%d' "$2" "$sum" "$(stat -c %s "$1/blob")"
  mv "$1/blob" "$1/blobs/sha256/$sum"
}

# Packs the directory $1 as an image with the name $2 into the archive $3. $4 is its entry point, as a JSON array.
write_image() {
  local files=$1 name=$2 archive=$3 entry_point=$4 layout=$1.layout architecture content layer config manifest
  local tar=(tar --create --owner 0 --group 0 --numeric-owner --sort name --mtime @0)
  case "$(uname -m)" in
  x86_64) architecture=amd64 ;;
  aarch64) architecture=arm64 ;;
  *) architecture="$(uname -m)" ;;
  esac
  mkdir -p "$layout/blobs/sha256"
  "${tar[@]}" --file "$files.tar" --directory "$files" .
  content="$(sha256sum "$files.tar" | cut -d' ' -f1)"
  layer="$(gzip -n <"$files.tar" | add_blob "$layout" layer.v1.tar+gzip)"
  config="$(
    printf '{"architecture":"%s","os":"linux","config":{"Entrypoint":%s,"Env":["PATH=/usr/bin"]},' "$architecture" "$entry_point"
    printf '"rootfs":{"type":"layers","diff_ids":["sha256:%s"]}}' "$content"
  )"
  config="$(add_blob "$layout" config.v1+json <<<"$config")"
  manifest="$(printf '{"schemaVersion":2,"mediaType":"application/vnd.oci.image.manifest.v1+json","config":{%s},"layers":[{%s}]}' \
    "$config" "$layer" | add_blob "$layout" manifest.v1+json)"
  printf '{"schemaVersion":2,"manifests":[{%s,"annotations":{"io.containerd.image.name":"%s","org.opencontainers.image.ref.name":"%s"}}]}' \
    "$manifest" "$name" "$name" >"$layout/index.json"
  printf '{"imageLayoutVersion":"1.0.0"}' >"$layout/oci-layout"
  "${tar[@]}" --file "$archive" --directory "$layout" oci-layout index.json blobs
}
