// Writes keys and self-signed certificates as Go programs make them: go-<type>.key and .crt.
package main

import (
	"crypto"
	"crypto/ecdsa"
	"crypto/ed25519"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/rsa"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"log"
	"net"
	"os"
	"time"
)

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}

func write(name, label string, der []byte) {
	must(0, os.WriteFile(name, pem.EncodeToMemory(&pem.Block{Type: label, Bytes: der}), 0o600))
}

func main() {
	_, edwards, err := ed25519.GenerateKey(nil)
	for name, key := range map[string]crypto.Signer{
		"go-rsa2048": must(rsa.GenerateKey(rand.Reader, 2048)),
		"go-rsa2100": must(rsa.GenerateKey(rand.Reader, 2100)),
		"go-p256":    must(ecdsa.GenerateKey(elliptic.P256(), rand.Reader)),
		"go-p521":    must(ecdsa.GenerateKey(elliptic.P521(), rand.Reader)),
		"go-ed25519": must(edwards, err),
	} {
		template := &x509.Certificate{
			Subject:               pkix.Name{CommonName: name},
			NotBefore:             time.Now().Add(-time.Hour),
			NotAfter:              time.Now().Add(24 * time.Hour),
			KeyUsage:              x509.KeyUsageKeyEncipherment | x509.KeyUsageDigitalSignature,
			ExtKeyUsage:           []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth},
			BasicConstraintsValid: true,
			IPAddresses:           []net.IP{net.IPv4(127, 0, 0, 1)},
		}
		write(name+".key", "PRIVATE KEY", must(x509.MarshalPKCS8PrivateKey(key)))
		write(name+".crt", "CERTIFICATE", must(x509.CreateCertificate(rand.Reader, template, template, key.Public(), key)))
	}
}
