// Applications and client libraries that were written for etcd. docs/reference/platforms.md lists
// what these tests cover.
package etcdclients

import (
	"crypto/tls"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"
)

func TestSoftwareVault(t *testing.T) {
	t.Log(run(t, installed(t, "vault"), "version"))
	nodes := startCluster(t, 3)
	active := startVault(t, nodes)
	standby := startVault(t, nodes)

	var secrets struct {
		Keys  []string `json:"keys"`
		Token string   `json:"root_token"`
	}
	response := active.call(t, "PUT", "sys/init", `{"secret_shares":1,"secret_threshold":1}`)
	require.NoError(t, json.Unmarshal([]byte(response), &secrets))
	active.token = secrets.Token
	standby.token = secrets.Token

	unseal := fmt.Sprintf(`{"key":%q}`, secrets.Keys[0])
	active.call(t, "PUT", "sys/unseal", unseal)
	active.waitForHealth(t, vaultActive)
	standby.call(t, "PUT", "sys/unseal", unseal)
	standby.waitForHealth(t, vaultStandby)

	active.call(t, "POST", "sys/mounts/secret", `{"type":"kv"}`)
	active.call(t, "PUT", "secret/kept", `{"colour":"green"}`)
	active.call(t, "PUT", "secret/deleted", `{"colour":"red"}`)
	active.call(t, "DELETE", "secret/deleted", "")

	// The standby gets Vault's lock when the lease of the killed server expires.
	active.process.kill()
	leader(t, nodes).process.kill()
	standby.waitForHealth(t, vaultActive)

	require.Contains(t, standby.call(t, "GET", "secret/kept", ""), `"colour":"green"`)
	standby.call(t, "PUT", "secret/new", `{"colour":"blue"}`)
	require.Contains(t, standby.call(t, "LIST", "secret", ""), `"keys":["kept","new"]`)
}

// The status codes of Vault's health check.
const (
	vaultActive        = 200
	vaultStandby       = 429
	vaultUninitialized = 501
)

type vault struct {
	process *process
	api     string
	token   string
}

func startVault(t *testing.T, nodes []*node) *vault {
	address := freeAddress()
	config := fmt.Sprintf(`
		disable_mlock = true
		api_addr = "http://%[1]s"
		cluster_addr = "https://%[2]s"
		listener "tcp" {
			address = "%[1]s"
			cluster_address = "%[2]s"
			tls_disable = true
		}
		storage "etcd" {
			address = "%[3]s"
			ha_enabled = "true"
		}`, address, freeAddress(), strings.Join(addressesOf(nodes, "http://"), ","))
	file := filepath.Join(t.TempDir(), "vault.hcl")
	require.NoError(t, os.WriteFile(file, []byte(config), 0o600))

	server := &vault{
		process: startSoftware(t, "vault", "server", "-config", file),
		api:     "http://" + address + "/v1/",
	}
	server.waitForHealth(t, vaultUninitialized)
	return server
}

func (v *vault) call(t *testing.T, method, path, body string) string {
	t.Helper()
	request := must(http.NewRequest(method, v.api+path, strings.NewReader(body)))
	request.Header.Set("X-Vault-Token", v.token)

	status, response, err := sendHTTP(request)
	require.NoError(t, err)
	require.Less(t, status, 300, response)
	return response
}

func (v *vault) waitForHealth(t *testing.T, status int) {
	t.Helper()
	waitForPage(t, v.api+"sys/health", status, "")
}

func TestSoftwareTraefik(t *testing.T) {
	t.Log(run(t, installed(t, "traefik"), "version"))
	nodes := startCluster(t, 3)
	put := func(key, value string) { must(nodes[0].Put(t.Context(), "traefik/http/"+key, value)) }
	routeTo := func(name string) {
		respond := func(out http.ResponseWriter, _ *http.Request) { fmt.Fprint(out, name) }
		backend := httptest.NewServer(http.HandlerFunc(respond))
		t.Cleanup(backend.Close)
		put("services/app/loadbalancer/servers/0/url", backend.URL)
	}

	routeTo("first")
	put("routers/app/service", "app")
	put("routers/app/rule", "Path(`/app`)")

	// Traefik would prefer a file in /etc/traefik to flags.
	address := freeAddress()
	config := fmt.Sprintf(`
		global.checkNewVersion = false
		entryPoints.web.address = %q
		providers.etcd.endpoints = %s`, address, must(json.Marshal(addressesOf(nodes, ""))))
	file := filepath.Join(t.TempDir(), "traefik.toml")
	require.NoError(t, os.WriteFile(file, []byte(config), 0o600))

	startSoftware(t, "traefik", "--configFile="+file)
	page := "http://" + address + "/app"
	waitForPage(t, page, http.StatusOK, "first")

	routeTo("second")
	waitForPage(t, page, http.StatusOK, "second")

	crashEachNode(t, nodes)
	routeTo("third")
	waitForPage(t, page, http.StatusOK, "third")

	must(nodes[0].Delete(t.Context(), "traefik/http/routers/", clientv3.WithPrefix()))
	waitForPage(t, page, http.StatusNotFound, "")
}

// The file and the flags are those of docs/use/apply.md.
func TestSoftwareTraefikServesTLSFromAnAppliedFile(t *testing.T) {
	installed(t, "traefik")
	nodes := startCluster(t, 1)
	routes := filepath.Join(t.TempDir(), "routes.yaml")
	require.NoError(t, os.WriteFile(routes, []byte(
		"http:\n  routers:\n    secret:\n      rule: Path(`/secret`)\n"+
			"      service: ping@internal\n      tls: {}\n"), 0o600))
	run(t, kvCli, "--endpoints", nodes[0].address,
		"apply", routes, "--prefix", "traefik/", "--prune", "--empty-section", "true")

	address := freeAddress()
	config := fmt.Sprintf(`
		global.checkNewVersion = false
		ping.manualRouting = true
		entryPoints.web.address = %q
		providers.etcd.endpoints = [%q]`, address, nodes[0].address)
	file := filepath.Join(t.TempDir(), "traefik.toml")
	require.NoError(t, os.WriteFile(file, []byte(config), 0o600))
	startSoftware(t, "traefik", "--configFile="+file)

	// Traefik generates its own certificate.
	transport := &http.Transport{TLSClientConfig: &tls.Config{InsecureSkipVerify: true}}
	client := http.Client{Timeout: timeout, Transport: transport}
	waitFor(t, "the route over TLS", func() bool {
		response, err := client.Get("https://" + address + "/secret")
		return err == nil && response.Body.Close() == nil && response.StatusCode == http.StatusOK
	})
	waitForPage(t, "http://"+address+"/secret", http.StatusNotFound, "")
}

func TestSoftwareJetcd(t *testing.T) {
	jars := t.TempDir()
	run(t, installed(t, "mvn"), "--batch-mode", "--file", "java-client",
		"dependency:copy-dependencies", "-DoutputDirectory="+jars)

	testLibrary(t, "java", "-cp", jars+"/*", "java-client/src/main/java/quorate/Main.java")
}

func TestSoftwareEtcd3OfNpm(t *testing.T) {
	run(t, installed(t, "npm"), "--prefix", "node-client", "ci", "--ignore-scripts", "--omit=dev")

	testLibrary(t, "node", "node-client/main.js")
}

// testLibrary runs a client that does its own checks, and then prints each value of the key "signal".
func testLibrary(t *testing.T, command ...string) {
	nodes := startCluster(t, 3)
	fillPrefix(t, nodes[0])
	client := startSoftware(t, append(command, addressesOf(nodes, "http://")...)...)
	client.waitToSay(t, "watching")

	must(nodes[0].Put(t.Context(), "signal", "before"))
	client.waitToSay(t, "event: before")

	crashEachNode(t, nodes)
	must(nodes[0].Put(t.Context(), "signal", "after"))
	client.waitToSay(t, "event: after")
	require.Equal(t, 2, strings.Count(client.said(), "event: "))
}

func installed(t *testing.T, name string) string {
	t.Helper()
	path, err := exec.LookPath(name)
	require.NoError(t, err, "install %s as in docs/internals/testing.md, or pass -skip Software", name)
	return path
}

// startSoftware starts a process whose output is shown if the test fails. The process inherits only
// PATH, because a variable such as ETCD_ADDR would redirect it to another cluster.
func startSoftware(t *testing.T, command ...string) *process {
	isolated := []string{"env", "-i", "PATH=" + os.Getenv("PATH"), "HOME=" + t.TempDir()}
	started := start(t, append(isolated, command...)...)
	t.Cleanup(func() {
		if t.Failed() {
			t.Log(started.said())
		}
	})
	return started
}

// crashEachNode kills and restarts one node after the other, which breaks every client connection.
func crashEachNode(t *testing.T, nodes []*node) {
	for _, node := range nodes {
		node.process.kill()
		node.process = start(t, node.process.Args...)
		node.waitToServe(t)
	}
}

func addressesOf(nodes []*node, scheme string) (addresses []string) {
	for _, node := range nodes {
		addresses = append(addresses, scheme+node.address)
	}
	return addresses
}

func waitForPage(t *testing.T, url string, wantedStatus int, text string) {
	t.Helper()
	waitFor(t, fmt.Sprintf("%d %q from %s", wantedStatus, text, url), func() bool {
		status, body, err := sendHTTP(must(http.NewRequest("GET", url, nil)))
		return err == nil && status == wantedStatus && strings.Contains(body, text)
	})
}

func sendHTTP(request *http.Request) (status int, body string, err error) {
	client := http.Client{Timeout: timeout}
	response, err := client.Do(request)
	if err != nil {
		return 0, "", err
	}
	defer response.Body.Close()

	received, err := io.ReadAll(response.Body)
	return response.StatusCode, string(received), err
}
