#!/usr/bin/env bash
# Writes one directory per combination below `cases/`, named <key>+<certificate>+<PEM form>, with
# the files `key`, `crt` and `ca`. The keys of Go are in the working directory already.
set -euo pipefail
exec 3>&2 2> openssl.log
trap 'tail -5 openssl.log >&3' ERR
readonly address=subjectAltName=IP:127.0.0.1

key() { openssl genpkey -out "$1.key" -algorithm "${@:2}"; }
for bits in 1024 2048 2560 3072 ${RSA_BITS:-}; do key "rsa$bits" RSA -pkeyopt "rsa_keygen_bits:$bits"; done
for curve in P-224 P-256 P-384 P-521 secp256k1; do key "$curve" EC -pkeyopt "ec_paramgen_curve:$curve"; done
key rsa-e3 RSA -pkeyopt rsa_keygen_pubexp:3
key rsa-3-primes RSA -pkeyopt rsa_keygen_primes:3
key rsa-pss RSA-PSS
key ed25519 ED25519
key ed448 ED448
openssl ec -in P-384.key -no_public -out no-point.key
openssl ec -in P-256.key -param_enc explicit -out explicit-curve.key
for file in *.key; do
    [[ -f ${file%.key}.crt ]] ||
        openssl req -x509 -key "$file" -subj /CN=self -addext $address -days 2 -out "${file%.key}.crt"
done
for kind in RSA:2048 EC:256 EC:384 EC:521 Ed25519:255; do
    name=keytool-${kind/:/-}
    keytool -genkeypair -keyalg "${kind%:*}" -keysize "${kind#*:}" -dname CN=self -ext san=ip:127.0.0.1 \
        -startdate -1d -keystore "$name.p12" -storepass secret
    openssl pkcs12 -in "$name.p12" -passin pass:secret -nodes -nocerts -out "$name.key"
    openssl pkcs12 -in "$name.p12" -passin pass:secret -nokeys -out "$name.crt"
done

# combine KEY CERTIFICATE FORM: reads `now.key`, `now.crt` and `now.ca`.
combine() {
    local dir=cases/$1+$2+$3 file
    mkdir -p "$dir"
    for file in key crt ca; do
        case $3:$file in
            crlf-and-tabs:*) sed 's/$/\t \r/' ;;
            text-around:*) printf 'subject=x\n\n%s\n-----BEGIN CERTIFICATE-----\nMIIB' "$(cat)" ;;
            one-line:*) awk '/^-----BEGIN/ { print; on = 1; next } /^-----END/ { printf "\n%s", $0; on = 0 } on { printf "%s", $0 }' ;;
            one-file:key | one-file:crt) cat now.key now.crt ;;
            traditional:key) echo $'-----BEGIN EC PARAMETERS-----\nBggqhkjOPQMBBw==\n-----END EC PARAMETERS-----'
                openssl pkey -in now.key -traditional || cat now.key ;;
            mislabeled:key) sed -E 's/(BEGIN|END) .*KEY/\1 RSA PRIVATE KEY/' ;;
            encrypted:key) openssl pkey -aes128 -passout pass:secret ;;
            der:crt) openssl x509 -outform DER ;;
            indented:crt) sed 's/^/  /' ;;
            *) cat ;;
        esac < "now.$file" > "$dir/$file"
    done
}

for file in *.key; do
    name=${file%.key}
    cp "$file" now.key; cp "$name.crt" now.crt; cp "$name.crt" now.ca
    for form in plain crlf-and-tabs text-around one-line one-file traditional mislabeled encrypted der indented; do
        combine "$name" self-signed $form
    done
done

# issue NAME KEY ISSUER EXTENSIONS [options]: writes NAME.pem. An issuer of `-` means self-signed.
issue() {
    local signer=(-CA "$3.pem" -CAkey "$3.signing")
    [[ $3 != - ]] || signer=(-key "$2")
    cp "$2" "$1.signing"
    openssl req -new -key "$2" -subj "/CN=$1" |
        openssl x509 -req "${signer[@]}" -days 2 -extfile <(printf '%b\n' "$4") -out "$1.pem" "${@:5}"
}

# chain CERTIFICATE CA-EXTENSIONS LEAF-EXTENSIONS [options]: root and intermediate have the key `$name`.
chain() {
    local ca='basicConstraints=critical,CA:TRUE'
    issue root "$name.key" - "$ca\n${root_extensions:-}"
    issue middle "$name.key" root "$ca\n$2"
    issue leaf go-p256.key middle "$address$3" "${@:4}"
    cp go-p256.key now.key; cat leaf.pem middle.pem > now.crt; cp root.pem now.ca
    combine "$name" "$1" plain
}

readonly spiffe='nameConstraints=critical,permitted;URI:example.org'
readonly policy='certificatePolicies=critical,1.2.3.4'
for name in rsa2048 rsa2560 P-256 P-384 P-521 ed25519; do
    chain chain '' ''
    chain critical-policies "$policy\ninhibitAnyPolicy=critical,0" "\n$policy"
    chain required-policy "$policy\npolicyConstraints=critical,requireExplicitPolicy:0" "\n$policy"
    chain missing-policy "$policy\npolicyConstraints=critical,requireExplicitPolicy:0" ''
    chain permitted-uri "$spiffe" ,URI:spiffe://example.org/etcd
    chain forbidden-uri "$spiffe" ,URI:spiffe://example.com/etcd
    chain unknown-critical '' '\n1.2.3.4.5=critical,ASN1:NULL'
    [[ $name == ed25519 ]] || for hash in sha1 sha384 sha512; do chain $hash '' '' -$hash; done
    [[ $name != rsa* ]] || chain pss '' '' -sigopt rsa_padding_mode:pss -sigopt rsa_pss_saltlen:digest
done

# Name constraints and malformed extensions, for one type of key.
name=P-256
permit() { chain "$1" "nameConstraints=critical,$2" ",$3"; }
permit short-wildcard 'permitted;DNS:etcd' 'DNS:*.etcd'
permit foreign-wildcard 'permitted;DNS:a.test' 'DNS:*.etcd'
permit covering-wildcard 'excluded;DNS:bad.a.test' 'DNS:*.a.test'
permit numeric-label 'excluded;DNS:a.test' 'DNS:etcd.1'
permit permitted-ip 'permitted;IP:127.0.0.0/255.0.0.0' 'DNS:a.test'
permit foreign-ip 'permitted;IP:10.0.0.0/255.0.0.0' 'DNS:a.test'
permit excluded-ip 'excluded;IP:127.0.0.0/255.0.0.0' 'DNS:a.test'
permit opaque-uri 'permitted;URI:a.test' 'URI:urn:evil://a.test'
permit uri-without-host 'permitted;DNS:a.test' 'URI:urn:uuid:1'
permit permitted-email 'permitted;email:bob@a.test' 'email:bob@A.test'
permit email-case 'permitted;email:bob@a.test' 'email:BOB@a.test'
permit email-dot 'excluded;email:a.test' 'email:bob@a.test.'
permit other-name 'permitted;otherName:1.2.3;UTF8:x' 'DNS:a.test'
chain directory-name 'nameConstraints=permitted;dirName:d\n[d]\nO=other' ''
chain mapped-any-policy 'certificatePolicies=1.2.3\npolicyMappings=2.5.29.32.0:1.2.3' ''
chain malformed-policy '2.5.29.36=critical,DER:0500' ''
root_extensions='1.2.3.4=critical,ASN1:NULL' chain unknown-critical-root '' ''
