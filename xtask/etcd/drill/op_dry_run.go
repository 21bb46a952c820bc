// Dry runs of a switch to a standby that would lock applications out, because one of its nodes has
// the wrong certificate or ignores those of its clients.

package main

import (
	"context"
	"errors"
	"log"
	"os/exec"
	"strings"

	clientv3 "go.etcd.io/etcd/client/v3"

	. "etcdclients/harness"
)

func init() {
	const claim = "the dry run has rejected a missing name and ignored client certificates, " +
		"and etcd has stayed writable"
	registerStandby("dry-run", claim, runDryRuns)
}

// A misconfiguration is a mistake in the flags of a standby's node.
type misconfiguration struct {
	name  string
	flags []string
	// The error must contain this, so that no other failure passes for the check.
	evidence string
}

func runDryRuns(t *trial, from *origin) {
	t.security = newSecurity(t.dataPath("tls"))
	t.bootstrap(from.server)
	t.enableAuthentication()
	application := t.connectWith(t.addCertificateUser())
	t.expectWritable(application)

	s := startStandby(t)
	s.waitFor("a dry run that passes", s.dryRun)

	t.security.issueForMembers("narrow", standbyRack)
	narrowCertificate := []string{
		"--cert-file=" + t.security.certFile("narrow"),
		"--key-file=" + t.security.keyFile("narrow"),
	}

	for _, mistake := range []misconfiguration{
		{"a certificate without etcd's names", narrowCertificate, mainRack.network},
		{"no login by certificate", []string{"--client-cert-auth=false"}, "client-cert-auth"},
	} {
		// The last node, because a check that asks only the first endpoint must not pass.
		node := s.members[memberCount-1]
		s.restartWith(node, mistake.flags)

		err := s.dryRun(t.ctx)
		Expect(err != nil, "the dry run has passed with %s", mistake.name)
		Expect(strings.Contains(err.Error(), mistake.evidence),
			"with %s, the dry run has failed for another reason: %v", mistake.name, err)
		t.report("with %s: %s", mistake.name, oneLine(err))
		t.expectWritable(application)

		s.restartWith(node, nil)
		s.waitFor("a dry run that passes after the repair", s.dryRun)
	}
}

// dryRun returns the command's output as an error, if its exit code is not 0.
func (s standby) dryRun(context.Context) error {
	// Only a certificate with a name shows whom each side takes it for.
	command := s.migrate("switch", append(s.security.sourceFlags("root"), "--dry-run")...)

	output, err := exec.CommandContext(s.ctx, command[0], command[1:]...).CombinedOutput()
	if _, hasFailed := errors.AsType[*exec.ExitError](err); hasFailed {
		return errors.New(strings.TrimSpace(string(output)))
	}
	Check(err)

	log.Printf("the dry run has passed: %s", output)
	return nil
}

func (c *cluster) restartWith(m *member, extraFlags []string) {
	log.Printf("restarting %s with the extra flags %q", m.name, extraFlags)
	c.stop(m)
	m.extraFlags = extraFlags
	c.start(m)
	c.waitUntilReady()
}

// expectWritable does not retry, because a failed dry run must leave nothing to clean up.
func (c *cluster) expectWritable(application *clientv3.Client) {
	alarms := Must(c.operator.AlarmList(c.ctx)).Alarms
	Expect(len(alarms) == 0, "etcd has the alarms %v", alarms)
	Must(application.Put(c.ctx, "/dry-run", "written"))
}
