// A real kube-apiserver, and a minimal client. client-go would hide failures behind its retries.

package main

import (
	"context"
	"crypto/rand"
	"crypto/rsa"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"io"
	"log"
	"net/http"
	"os"
	"os/exec"
	"strconv"
	"strings"

	. "etcdclients/harness"
)

const apiServerURL = "https://127.0.0.1:6443"

type apiServer struct {
	client *http.Client
	token  string
}

func startAPIServer(c *cluster) apiServer {
	token := rand.Text()
	tokenFile := c.dataPath("tokens.csv")
	Check(os.WriteFile(tokenFile, []byte(token+",admin,admin,system:masters\n"), 0o600))

	keyFile := c.dataPath("service-accounts.key")
	Check(os.WriteFile(keyFile, newSigningKey(), 0o600))

	log.Print("starting the API server")
	command := exec.Command("kube-apiserver",
		"--etcd-servers="+strings.Join(c.each((*member).clientURL), ","),
		// With the default of five minutes, most trials would have no compaction.
		"--etcd-compaction-interval=1m",
		"--bind-address=127.0.0.1",
		"--advertise-address=127.0.0.1",
		"--endpoint-reconciler-type=none",
		"--cert-dir="+c.dataPath("certificates"),
		"--token-auth-file="+tokenFile,
		"--service-account-issuer=drill",
		"--service-account-key-file="+keyFile,
		"--service-account-signing-key-file="+keyFile,
		"--service-cluster-ip-range=10.96.0.0/12",
	)
	command.Args = append(command.Args, c.security.apiServerFlags()...)
	c.startProcess("kube-apiserver", command)

	// The certificate is self-signed, and nobody else is in this network namespace.
	transport := &http.Transport{
		TLSClientConfig:   &tls.Config{InsecureSkipVerify: true},
		ForceAttemptHTTP2: true,
	}
	api := apiServer{&http.Client{Transport: transport}, token}
	c.waitFor("the API server", api.get("/readyz"))
	return api
}

func newSigningKey() []byte {
	key := x509.MarshalPKCS1PrivateKey(Must(rsa.GenerateKey(rand.Reader, 2048)))
	return pem.EncodeToMemory(&pem.Block{Type: "RSA PRIVATE KEY", Bytes: key})
}

// stream returns the body of a response. A request that has a body is a server-side apply.
func (a apiServer) stream(ctx context.Context, method, path, body string) (io.ReadCloser, error) {
	url := apiServerURL + path
	request := Must(http.NewRequestWithContext(ctx, method, url, strings.NewReader(body)))
	request.Header.Set("Authorization", "Bearer "+a.token)
	request.Header.Set("Content-Type", "application/apply-patch+yaml")
	return send(a.client, request)
}

func (a apiServer) request(ctx context.Context, method, path, body string) ([]byte, error) {
	response, err := a.stream(ctx, method, path, body)
	if err != nil {
		return nil, err
	}

	defer response.Close()
	return io.ReadAll(response)
}

func (a apiServer) get(path string) call {
	return func(ctx context.Context) error {
		_, err := a.request(ctx, http.MethodGet, path, "")
		return err
	}
}

// counter returns the sum of a metric over all of its labels.
func (a apiServer) counter(s *site, name string) (sum int64) {
	var metrics []byte
	s.waitFor("the API server's metrics", func(ctx context.Context) (err error) {
		metrics, err = a.request(ctx, http.MethodGet, "/metrics", "")
		return err
	})

	for line := range strings.Lines(string(metrics)) {
		if strings.HasPrefix(line, name+"{") {
			_, value, _ := strings.Cut(strings.TrimSpace(line), "} ")
			sum += int64(Must(strconv.ParseFloat(value, 64)))
		}
	}
	return sum
}
