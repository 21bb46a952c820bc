// Patroni with two PostgreSQL servers, and a client that writes to the primary.
//
// Patroni uses the JSON gateway. It demotes the primary if it cannot renew its leader lock.

package main

import (
	"bytes"
	"context"
	_ "embed"
	"fmt"
	"log"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"text/template"
	"time"

	. "etcdclients/harness"
)

const (
	patroniTTLSeconds = 30
	patroniLockKey    = "/service/drill/leader"

	primaryHost = "127.0.2.1"
	replicaHost = "127.0.2.2"
	// The user and group of PostgreSQL, which does not run as root.
	nobody = 65534
)

//go:embed patroni.yaml
var patroniTemplate string

func setUpPatroni(t *trial) {
	log.Print("starting Patroni")
	startPatroni(t.cluster, "patroni-1", primaryHost)
	t.waitFor("PostgreSQL's primary", probe("http://"+primaryHost+":8008/primary"))
	t.waitFor("a table", execute("CREATE TABLE IF NOT EXISTS writes (at timestamptz)"))

	startPatroni(t.cluster, "patroni-2", replicaHost)
	t.waitFor("PostgreSQL's replica", probe("http://"+replicaHost+":8008/replica"))

	record := t.newRecord("Patroni")
	t.writeEvery(500*time.Millisecond, record, execute("INSERT INTO writes VALUES (now())"))

	initialTimeline := postgresTimeline(t.site)
	initialLock := patroniLockRevision(t.cluster)
	t.finalChecks = append(t.finalChecks, func() {
		record.failovers.Add(postgresTimeline(t.site) - initialTimeline)
		if patroniLockRevision(t.cluster) != initialLock {
			record.lostLocks.Add(1)
		}
	})
}

func startPatroni(c *cluster, name, host string) {
	home := c.dataPath(name)
	Check(os.Mkdir(home, 0o755))
	Check(os.Chown(home, nobody, nobody))

	var config bytes.Buffer
	Check(Must(template.New(name).Parse(patroniTemplate)).Execute(&config, map[string]any{
		"Name":       name,
		"Host":       host,
		"Home":       home,
		"BinDir":     *postgresDir,
		"Endpoints":  strings.Join(c.each((*member).clientAddress), ","),
		"TTLSeconds": patroniTTLSeconds,
		"Security":   c.security.patroniSettings(),
	}))
	configFile := filepath.Join(home, "patroni.yaml")
	Check(os.WriteFile(configFile, config.Bytes(), 0o644))

	command := exec.Command(
		// PostgreSQL detaches from Patroni. In namespaces of their own, they still exit together.
		"unshare", "--pid", "--ipc", "--fork", "--kill-child", "--mount-proc",
		"setpriv", "--pdeathsig=keep", "--clear-groups",
		fmt.Sprint("--reuid=", nobody), fmt.Sprint("--regid=", nobody),
		// Patroni and Python may be installed below a private home directory.
		"--inh-caps=+dac_read_search", "--ambient-caps=+dac_read_search",
		*patroniBinary, configFile)
	command.Dir = home
	c.startProcess(name, command)
}

// postgresTimeline grows with each promotion, even that of a primary which had demoted itself.
func postgresTimeline(s *site) int64 {
	var timeline string
	s.waitFor("PostgreSQL's timeline", func(ctx context.Context) (err error) {
		timeline, err = query(ctx, "SELECT left(pg_walfile_name(pg_current_wal_lsn()), 8)")
		return err
	})
	return Must(strconv.ParseInt(timeline, 16, 64))
}

// patroniLockRevision returns the revision at which the leader lock was acquired.
func patroniLockRevision(c *cluster) (revision int64) {
	c.waitFor("Patroni's leader lock", func(ctx context.Context) error {
		response, err := c.operator.Get(ctx, patroniLockKey)
		if err != nil {
			return err
		}
		if len(response.Kvs) == 0 {
			return fmt.Errorf("%s does not exist", patroniLockKey)
		}

		revision = response.Kvs[0].CreateRevision
		return nil
	})
	return revision
}

func execute(statement string) call {
	return func(ctx context.Context) error {
		_, err := query(ctx, statement)
		return err
	}
}

// query runs a statement on whichever server accepts writes.
func query(ctx context.Context, statement string) (string, error) {
	const hosts = primaryHost + "," + replicaHost
	psql := exec.CommandContext(ctx, filepath.Join(*postgresDir, "psql"),
		"--no-psqlrc", "--tuples-only", "--command="+statement,
		"host="+hosts+" user=postgres target_session_attrs=read-write gssencmode=disable")

	output, err := psql.CombinedOutput()
	if err != nil {
		return "", fmt.Errorf("%w: %s", err, output)
	}
	return strings.TrimSpace(string(output)), nil
}
