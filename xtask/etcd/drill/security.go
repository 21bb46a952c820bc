// The certificates and users of a cluster, in the form that each program needs.

package main

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"net"
	"os"
	"path/filepath"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	. "etcdclients/harness"
)

const (
	applicationUser = "application"
	// This user has the same role, but no password.
	certificateUser = "certified"
)

// A nil *security stands for a cluster without TLS and users.
type security struct {
	dir      string
	ca       tls.Certificate
	password string
}

type credentials struct {
	tls            *tls.Config
	user, password string
}

func newSecurity(dir string) *security {
	Check(os.Mkdir(dir, 0o755))
	s := &security{dir: dir, password: rand.Text()}
	Check(os.WriteFile(s.passwordFile(), []byte(s.password), 0o600))

	s.ca = s.issue("ca", &x509.Certificate{
		Subject:               pkix.Name{CommonName: "ca"},
		IsCA:                  true,
		BasicConstraintsValid: true,
		KeyUsage:              x509.KeyUsageCertSign,
	})

	// After a switch, clients reach the standby at the addresses of its source.
	s.issueForMembers("member", mainRack, standbyRack)
	s.issue(certificateUser, &x509.Certificate{Subject: pkix.Name{CommonName: certificateUser}})
	s.issue("root", &x509.Certificate{Subject: pkix.Name{CommonName: "root"}})
	// etcd's JSON gateway rejects a certificate with a Common Name.
	s.issue("nameless", &x509.Certificate{Subject: pkix.Name{Organization: []string{"drill"}}})
	return s
}

func (s *security) certFile(name string) string { return filepath.Join(s.dir, name+".crt") }
func (s *security) keyFile(name string) string  { return filepath.Join(s.dir, name+".key") }
func (s *security) passwordFile() string        { return filepath.Join(s.dir, "password") }

func (s *security) issue(name string, template *x509.Certificate) tls.Certificate {
	template.NotBefore = time.Now().Add(-time.Hour)
	template.NotAfter = time.Now().AddDate(1, 0, 0)
	key := Must(ecdsa.GenerateKey(elliptic.P256(), rand.Reader))

	issuer := s.ca
	if template.IsCA {
		issuer = tls.Certificate{Leaf: template, PrivateKey: key}
	}
	signed := Must(
		x509.CreateCertificate(rand.Reader, template, issuer.Leaf, key.Public(), issuer.PrivateKey))

	writePEM(s.certFile(name), "CERTIFICATE", signed)
	writePEM(s.keyFile(name), "PRIVATE KEY", Must(x509.MarshalPKCS8PrivateKey(key)))
	return s.load(name)
}

func (s *security) issueForMembers(name string, racks ...rack) {
	template := &x509.Certificate{Subject: pkix.Name{CommonName: "member"}}
	// etcd also checks the address from which a peer connects.
	template.IPAddresses = []net.IP{net.IPv4(127, 0, 0, 1)}
	for _, rack := range racks {
		for number := 1; number <= memberCount; number++ {
			template.IPAddresses = append(template.IPAddresses, net.ParseIP(rack.host(number)))
		}
	}
	s.issue(name, template)
}

func writePEM(file, kind string, bytes []byte) {
	Check(os.WriteFile(file, pem.EncodeToMemory(&pem.Block{Type: kind, Bytes: bytes}), 0o600))
}

func (s *security) load(name string) tls.Certificate {
	return Must(tls.LoadX509KeyPair(s.certFile(name), s.keyFile(name)))
}

func (s *security) clientTLS(name string) *tls.Config {
	trusted := x509.NewCertPool()
	trusted.AddCert(s.ca.Leaf)
	return &tls.Config{RootCAs: trusted, Certificates: []tls.Certificate{s.load(name)}}
}

func (c *cluster) enableAuthentication() {
	for _, name := range []string{"root", applicationUser} {
		Must(c.operator.RoleAdd(c.ctx, name))
		Must(c.operator.UserAdd(c.ctx, name, c.security.password))
		Must(c.operator.UserGrantRole(c.ctx, name, name))
	}

	Must(c.operator.RoleGrantPermission(c.ctx, applicationUser,
		"/", clientv3.GetPrefixRangeEnd("/"), clientv3.PermissionType(clientv3.PermReadWrite)))
	Must(c.operator.AuthEnable(c.ctx))
}

// addCertificateUser returns the credentials of a user who can log in only with a certificate.
func (c *cluster) addCertificateUser() credentials {
	options := &clientv3.UserAddOptions{NoPassword: true}
	Must(c.operator.UserAddWithOptions(c.ctx, certificateUser, "", options))
	Must(c.operator.UserGrantRole(c.ctx, certificateUser, applicationUser))
	return credentials{tls: c.security.clientTLS(certificateUser)}
}

func (s *security) scheme() string {
	if s == nil {
		return "http"
	}
	return "https"
}

// asRoot authenticates with a certificate.
func (s *security) asRoot() credentials {
	if s == nil {
		return credentials{}
	}
	return credentials{tls: s.clientTLS("root")}
}

// asApplication logs in with a password, and so has a token that the next store does not know.
func (s *security) asApplication() credentials {
	if s == nil {
		return credentials{}
	}
	return credentials{s.clientTLS("nameless"), applicationUser, s.password}
}

func (s *security) memberFlags() (flags []string) {
	if s == nil {
		return nil
	}

	for _, prefix := range []string{"--", "--peer-"} {
		flags = append(flags,
			prefix+"cert-file="+s.certFile("member"),
			prefix+"key-file="+s.keyFile("member"),
			prefix+"trusted-ca-file="+s.certFile("ca"),
			prefix+"client-cert-auth",
		)
	}

	// After an outage, all clients log in concurrently, and all members share one machine's cores.
	return append(flags, "--bcrypt-cost=4")
}

func (s *security) cliFlags() []string {
	return []string{
		"--cacert=" + s.certFile("ca"),
		"--cert=" + s.certFile("root"),
		"--cert-key=" + s.keyFile("root"),
	}
}

// sourceFlags make `kv-cli migrate` log in with a password, so that it has a token that can expire.
func (s *security) sourceFlags(certificate string) []string {
	return []string{
		"--etcd-cacert=" + s.certFile("ca"),
		"--etcd-cert=" + s.certFile(certificate),
		"--etcd-key=" + s.keyFile(certificate),
		"--etcd-user=root",
		"--etcd-password-file=" + s.passwordFile(),
	}
}

func (s *security) apiServerFlags() []string {
	if s == nil {
		return nil
	}
	return []string{
		"--etcd-cafile=" + s.certFile("ca"),
		"--etcd-certfile=" + s.certFile("root"),
		"--etcd-keyfile=" + s.keyFile("root"),
	}
}

func (s *security) patroniSettings() map[string]string {
	if s == nil {
		return nil
	}
	return map[string]string{
		"protocol": s.scheme(),
		"cacert":   s.certFile("ca"),
		"cert":     s.certFile("nameless"),
		"key":      s.keyFile("nameless"),
		"username": applicationUser,
		"password": s.password,
	}
}
