package compare

import (
	"crypto/rand"
	"crypto/rsa"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"math/big"
	"net"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"quorate/interop/harness/ports"
)

// offered is what each listener offers: the cipher suites with forward secrecy and authenticated encryption. etcd also offers
// suites with CBC.
var offered = []string{
	"TLS 1.2 TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256", "TLS 1.2 TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384", "TLS 1.2 TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256",
	"TLS 1.2 TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256", "TLS 1.2 TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384", "TLS 1.2 TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256",
	"TLS 1.3",
}

// offers tries each version and each cipher suite at an address, and returns those that lead to a connection. In TLS 1.3 a
// client cannot choose the suite.
func (a *authority) offers(address string) []string {
	a.t.Helper()
	own := a.client("")
	responses := func(version uint16, suites []uint16) bool {
		settings := a.settings(own)
		settings.MinVersion, settings.MaxVersion, settings.CipherSuites = version, version, suites
		conn, err := tls.DialWithDialer(&net.Dialer{Timeout: patience}, "tcp", address, settings)
		if err != nil {
			return false
		}
		conn.Close()
		return true
	}
	var found []string
	for _, version := range []uint16{tls.VersionTLS10, tls.VersionTLS11, tls.VersionTLS12} {
		for _, suite := range slices.Concat(tls.CipherSuites(), tls.InsecureCipherSuites()) {
			if slices.Contains(suite.SupportedVersions, version) && responses(version, []uint16{suite.ID}) {
				found = append(found, tls.VersionName(version)+" "+suite.Name)
			}
		}
	}
	if responses(tls.VersionTLS13, nil) {
		found = append(found, tls.VersionName(tls.VersionTLS13))
	}
	return found
}

// longServer writes server-rsa.crt and server-rsa.key: a certificate like that of server, but with an RSA key.
func (a *authority) longServer() {
	key, err := rsa.GenerateKey(rand.Reader, 2048)
	a.must(err)
	template := &x509.Certificate{
		SerialNumber: big.NewInt(99), Subject: pkix.Name{CommonName: "root"}, IPAddresses: []net.IP{net.IPv4(127, 0, 0, 1)},
		NotBefore: time.Now().Add(-time.Hour), NotAfter: time.Now().Add(time.Hour), KeyUsage: x509.KeyUsageDigitalSignature | x509.KeyUsageKeyEncipherment,
	}
	signed, err := x509.CreateCertificate(rand.Reader, template, a.own, &key.PublicKey, a.key)
	a.must(err)
	private, err := x509.MarshalPKCS8PrivateKey(key)
	a.must(err)
	a.must(os.WriteFile(a.file("server-rsa.crt"), pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: signed}), 0o600))
	a.must(os.WriteFile(a.file("server-rsa.key"), pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: private}), 0o600))
}

// The listeners for clients, members and metrics offer the same versions and cipher suites, and none that etcd lacks.
func TestOfferedVersionsAndSuites(t *testing.T) {
	t.Parallel()
	a := newAuthority(t)
	a.server()
	a.longServer()
	found := map[string]map[string][]string{"etcd": {}, "quorate": {}}
	for _, kind := range []string{"server", "server-rsa"} {
		cert, key := a.file(kind+".crt"), a.file(kind+".key")
		for name, variable := range map[string]string{"etcd": "QUORATE_ETCD37", "quorate": "QUORATE_SERVER"} {
			secure := func() string { return strings.Replace(ports.FreeURL(t), "http:", "https:", 1) }
			peer, metrics := secure(), secure()
			target, err := a.startWithCertificates(name+"-"+kind, variable, false, []tls.Certificate{a.client("")},
				"--cert-file", cert, "--key-file", key, "--listen-metrics-urls", metrics, "--listen-peer-urls", peer,
				"--peer-cert-file", cert, "--peer-key-file", key, "--peer-trusted-ca-file", a.file("authority.crt"), "--peer-skip-client-san-verification")
			a.must(err)
			for listener, url := range map[string]string{"clients": target.gateways[0].url, "members": peer, "metrics": metrics} {
				offers := append(found[name][listener], a.offers(strings.TrimPrefix(url, "https://"))...)
				slices.Sort(offers)
				found[name][listener] = slices.Compact(offers)
			}
		}
	}
	for listener, offers := range found["quorate"] {
		if !slices.Equal(offers, offered) {
			t.Errorf("for %s, quorate offers\n  %s\nexpected\n  %s", listener, strings.Join(offers, "\n  "), strings.Join(offered, "\n  "))
		}
		for _, one := range offers {
			if !slices.Contains(found["etcd"][listener], one) {
				t.Errorf("for %s, quorate offers %s, and etcd does not", listener, one)
			}
		}
		t.Logf("for %s: %s", listener, strings.Join(offers, ", "))
		t.Logf("for %s, etcd also offers: %s", listener, strings.Join(slices.DeleteFunc(slices.Clone(found["etcd"][listener]), func(one string) bool { return slices.Contains(offers, one) }), ", "))
	}
}
