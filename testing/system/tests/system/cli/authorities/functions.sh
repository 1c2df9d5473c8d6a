#!/bin/bash -e
umask 077; export PANDO_MONS=127.0.0.1:$port
key=(-newkey ec -pkeyopt ec_paramgen_curve:P-256)
root() { openssl req -x509 -nodes -days 9 "${key[@]}" -subj /CN="$1" -keyout "$1.key" -out "$1.crt"; }
# sign FILE COMMON-NAME ISSUER EXTENSIONS
sign() {
  openssl req -new -nodes "${key[@]}" -subj "/CN=$2" -keyout "$1.key" |
    openssl x509 -req -days 1 -CA "$3.crt" -CAkey "$3.key" -extfile <(printf %b "$4") -out "$1.crt"
}
authority() { sign "$1" "$1" "$2" 'basicConstraints=critical,CA:true\nkeyUsage=keyCertSign'; }
# credential FILE COMMON-NAME ISSUER FURTHER-CERTIFICATES... Vault and step-ca repeat the common name as a DNS name.
credential() {
  local names=DNS:$2; [[ $2 = admin.* ]] || names+=,DNS:pando.internal
  sign "$1" "$2" "$3" "extendedKeyUsage=serverAuth,clientAuth\nsubjectAltName=$names"
  cat "$1.key" "$1.crt" "$3.crt" "${@:4}" >new; mv new "$1.pem"
}
start_mon() {
  rm -rf mon; mon=(pando daemon mon --listen "$PANDO_MONS" --data-dir mon --credential "$1")
  "${mon[@]}" --bootstrap --expected-osds 1 --replicas 1; "${mon[@]}" & daemon=$!
}
admits() { pando --credential "$1.pem" user ls; }
