// What installers and their documentation do to an etcd: backup, restore, member replacement and
// recovery from a lost quorum.
package etcdclients

import (
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// actOut runs a procedure against a release of etcd that the installer uses, which shows that the
// steps are right. It also runs against Quorate: a new cluster, and one that was that etcd before.
func actOut(t *testing.T, version string, procedure func(*site)) {
	t.Parallel()
	for _, name := range []string{"etcd", "quorate", "takeover"} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := newSite(t, version)
			s.takesOver = name == "takeover"
			if name == "quorate" {
				s.program = quorate
			}
			procedure(s)
		})
	}
}

// Kubernetes' page "Operating etcd clusters for Kubernetes".

// Its command names only the directory, so the restored member has a default name and peer URL.
func TestRunbookKubernetesRestoresOneMember(t *testing.T) {
	actOut(t, "3.7", func(s *site) {
		m := s.found("a")[0]
		data, file := s.write(m), s.save(m)
		for _, dir := range []string{m.dir, s.file("elsewhere")} {
			s.write(m)
			s.stop(m)
			require.NoError(s, os.RemoveAll(dir))
			run(s.T, tool("etcdutl-3.7"), "--data-dir", dir, "snapshot", "restore", file)
			m.dir = dir
			s.start(m)
			s.expect(data, m)
		}
		data = s.write(m)
		s.stop(m)
		s.start(m)
		s.expect(data, m)
	})
}

// For several members it refers to etcd's own page, which raises the revision.
func TestRunbookKubernetesRestoresAfterALostQuorum(t *testing.T) {
	actOut(t, "3.7", func(s *site) {
		old := s.found("a", "b", "c")
		data, file := s.write(old[0]), s.save(old[1])
		s.write(old[0])
		s.lose(old...)
		cluster := append(s.machines("d", "e"), old[0])
		for _, m := range cluster {
			run(s.T, s.restoring(file, m, cluster, "--bump-revision=1000000000", "--mark-compacted")...)
		}
		// A majority does not wait for the rest.
		s.start(cluster[:2]...)
		require.Equal(s, data, s.data(cluster[0]))
		data = s.write(cluster[0])
		s.start(cluster[2])
		s.expect(data, cluster...)
		stale := <-cluster[2].client.Watch(s.Context(), "proof", clientv3.WithRev(1000))
		require.Greater(s, stale.CompactRevision, int64(1_000_000_000))
	})
}

func TestRunbookKubernetesRestoresAVolumeSnapshot(t *testing.T) {
	actOut(t, "3.7", func(s *site) {
		m := s.found("a")[0]
		data := s.write(m)
		// A volume's snapshot has all files as they were at one instant.
		m.process.Process.Signal(syscall.SIGSTOP)
		run(s.T, "cp", "-a", m.dir, s.file("volume"))
		m.process.Process.Signal(syscall.SIGCONT)
		s.write(m)
		s.stop(m)
		m.dir = s.file("volume")
		s.start(m)
		s.expect(data, m)
	})
}

func TestRunbookKubernetesReplacesAFailedMember(t *testing.T) {
	actOut(t, "3.7", func(s *site) {
		all := append(s.found("a", "b", "c"), s.machines("d")...)
		data := s.write(all[0])
		s.lose(all[0])
		s.remove(all[0], all[1])
		s.join(all[3], false, all[1:3]...)
		s.expect(data, all[1:]...)
	})
}

// Both Kubernetes and Talos offer a copy of the database file as a backup. Quorate has no such file,
// and what lies in its place must not pass for the data, not even after a takeover.
func TestRunbookKubernetesAndTalosCopyTheDatabase(t *testing.T) {
	actOut(t, "3.7", func(s *site) {
		m := s.found("a")[0]
		data := s.write(m)
		s.stop(m)
		run(s.T, "cp", filepath.Join(m.dir, "member/snap/db"), s.file("copy"))
		s.lose(m)
		restore := start(s.T, s.restoring(s.file("copy"), m, []*machine{m}, "--skip-hash-check")...)
		if s.runsQuorate() {
			require.Error(s, restore.Wait())
			return
		}
		require.NoError(s, restore.Wait())
		s.start(m)
		s.expect(data, m)
	})
}

// kubeadm. `cargo xtask kubeadm` runs the program itself, but not these mishaps.

// The manifest outlives the member and its data, so the kubelet can start it once more.
func TestRunbookKubeadmResetsAndJoinsAgain(t *testing.T) {
	actOut(t, "3.6", func(s *site) {
		all := s.grow("a", "b")
		// The founder's flags ask for a new cluster, and those of the other one for this one.
		for _, pair := range [][2]*machine{{all[1], all[0]}, {all[0], all[1]}} {
			leaves, stays := pair[0], pair[1]
			data := s.write(stays)
			s.remove(leaves, stays)
			s.lose(leaves)
			s.start(leaves)
			// It exits, waits, or serves a cluster of its own. This leaves it time to rejoin.
			s.etcdctl(leaves, "endpoint", "health", "--command-timeout=10s")
			s.expect(data, stays)
			s.lose(leaves)
			s.expect(data, stays)
			s.join(leaves, true, stays)
			s.expect(data, all...)
		}
	})
}

// An upgrade copies the directory of the running member, and restarts it. If it then fails, it
// copies the backup as a whole into the data directory, where it is only a subdirectory.
func TestRunbookKubeadmUpgradesAndRollsBack(t *testing.T) {
	actOut(t, "3.6", func(s *site) {
		all := s.grow("a", "b", "c")
		for _, m := range all {
			backup := s.TempDir()
			s.retry(m, "endpoint", "status", "--cluster")
			run(s.T, "cp", "-r", m.dir, backup)
			s.stop(m)
			// The new manifest is that of a founder.
			m.flags = []string{initialCluster(m)}
			s.start(m)
			data := s.write(m)
			run(s.T, "cp", "-r", backup, m.dir)
			s.stop(m)
			s.start(m)
			s.expect(data, all...)
		}
	})
}

// Kubespray's playbook `recover-control-plane.yml`. Its members have only environment variables.

func kubespray(s *site) []*machine {
	s.usesVariables = true
	s.common = append(s.common, "--initial-cluster-token=k8s_etcd", "--proxy=off", "--metrics=basic",
		"--heartbeat-interval=250", "--election-timeout=5000", "--auto-compaction-retention=8",
		"--experimental-initial-corrupt-check=true")
	all := s.found("etcd1", "etcd2", "etcd3")
	// Every run rewrites the variables of a healthy cluster.
	for _, m := range all {
		m.flags[1] = "--initial-cluster-state=existing"
	}
	return all
}

func TestRunbookKubesprayReplacesABrokenMember(t *testing.T) {
	actOut(t, "3.5", func(s *site) {
		all := kubespray(s)
		data := s.write(all[0])
		s.lose(all[2])
		s.data(all[0])
		// The playbook counts these lines to see whether there is a quorum.
		health, _ := s.etcdctl(all[0], "endpoint", "health", "--cluster")
		require.Equal(s, 2, strings.Count(health, "is healthy"), health)
		s.remove(all[2], all[0])
		s.join(all[2], false, all[:2]...)
		s.expect(data, all...)
	})
}

func TestRunbookKubesprayRecoversALostQuorum(t *testing.T) {
	actOut(t, "3.5", func(s *site) {
		all := kubespray(s)
		first := all[0]
		older, backup := s.write(first), s.save(first)
		latest := s.write(first)
		for _, data := range []string{latest, older} {
			s.lose(all[1:]...)
			_, err := s.etcdctl(first, "endpoint", "health")
			require.Error(s, err)
			// It takes the survivor's snapshot, unless it is given a backup.
			file := backup
			if data == latest {
				file = s.save(first)
			}
			s.stop(first)
			require.NoError(s, os.RemoveAll(first.dir))
			restore := s.restoring(file, first, all[:1], "--initial-cluster-token=k8s_etcd")
			restore[0] = tool("etcdctl-3.5")
			run(s.T, restore...)
			first.flags[0] = initialCluster(first)
			s.start(first)
			s.join(all[1], false, first)
			s.join(all[2], false, all[:2]...)
			s.expect(data, all...)
		}
	})
}

// Talos. A member gets the flags `--initial-cluster*` only while its directory is empty.

func talos(s *site) []*machine {
	s.common = append(s.common, "--auto-tls=false", "--peer-auto-tls=false", "--tls-min-version=TLS1.3",
		"--feature-gates=InitialCorruptCheck=true,CompactHashCheck=true",
		"--watch-progress-notify-interval=5s")
	return s.grow("a", "b", "c")
}

func reboot(s *site, machines ...*machine) {
	for _, m := range machines {
		s.stop(m)
		m.flags = nil
		s.start(m)
		s.data(m)
	}
}

func TestRunbookTalosReplacesMembers(t *testing.T) {
	actOut(t, "3.6", func(s *site) {
		all := talos(s)
		data := s.write(all[0])
		// A graceful reset: the node hands over leadership, and removes itself.
		leads := func(m *machine) bool {
			status, err := m.client.Status(s.Context(), m.clients)
			return err == nil && status.Leader == status.Header.MemberId
		}
		leader := max(0, slices.IndexFunc(all, leads))
		all[0], all[leader] = all[leader], all[0]
		id, successor := s.id(all[0], all[0]), s.id(all[1], all[0])
		s.eventually(func(t *assert.CollectT) {
			said, _ := s.etcdctl(all[0], "move-leader", successor)
			require.False(t, leads(all[0]), said)
		})
		s.eventually(func(t *assert.CollectT) {
			// The member may stop before it responds.
			s.etcdctl(all[0], "member", "remove", id)
			list, err := s.etcdctl(all[1], "member", "list")
			require.NoError(t, err)
			require.NotContains(t, list, all[0].peers)
		})
		s.lose(all[0])
		s.expect(data, all[1:]...)
		s.join(all[0], true, all[1:]...)
		// A node that was wiped removes the member of its name before it joins.
		s.lose(all[2])
		s.remove(all[2], all[0])
		s.join(all[2], true, all[:2]...)
		reboot(s, all...)
		s.expect(data, all...)
	})
}

// All nodes are wiped, and `talosctl bootstrap --recover-from` restores one with etcdutl's library.
func TestRunbookTalosRecoversALostQuorum(t *testing.T) {
	actOut(t, "3.6", func(s *site) {
		all := talos(s)
		data := s.write(all[1])
		s.lose(all[0], all[2])
		file := s.save(all[1])
		s.lose(all[1])
		run(s.T, s.restoring(file, all[0], all[:1])...)
		all[0].flags = nil
		s.start(all[0])
		s.join(all[1], true, all[0])
		s.join(all[2], true, all[:2]...)
		reboot(s, all...)
		s.expect(data, all...)
	})
}

// The scripts of Kamaji's chart `kamaji-etcd`. It has no procedure but this restore for a lost member
// or a lost quorum.
func TestRunbookKamajiBacksUpAndRestores(t *testing.T) {
	actOut(t, "3.5", func(s *site) {
		s.common = append(s.common, "--initial-cluster-token=kamaji", "--snapshot-count=10000",
			"--auto-compaction-mode=periodic", "--auto-compaction-retention=5m",
			"--quota-backend-bytes=8589934592")
		all := s.found("etcd-0", "etcd-1", "etcd-2")
		for _, name := range []string{"root", "tenant"} {
			s.retry(all[0], "user", "add", "--no-password=true", name)
			s.retry(all[0], "role", "add", name)
			s.retry(all[0], "user", "grant-role", name, name)
		}
		s.retry(all[0], "role", "grant-permission", "tenant", "--prefix", "readwrite", "/tenant/")
		s.retry(all[0], "auth", "enable")
		s.retry(all[0], "defrag", "--cluster")
		s.retry(all[1], "endpoint", "status")
		data, file := s.write(all[0]), s.save(all[1])
		s.write(all[0])
		s.lose(all[2])
		s.stop(all[:2]...)
		for _, m := range all {
			require.NoError(s, os.RemoveAll(filepath.Join(m.dir, "member")))
			restore := s.restoring(file, m, all, "--initial-cluster-token=kamaji")
			if s.runsQuorate() && m != all[2] {
				// The script deletes only member/, and etcdutl demands an empty directory.
				rejected := start(s.T, restore...)
				require.Error(s, rejected.Wait())
				require.Contains(s, rejected.said(), "not empty")
				s.lose(m)
			}
			run(s.T, restore...)
		}
		// The pods start in order, and the first one must pass its liveness probe alone.
		for _, m := range all {
			s.start(m)
			s.eventually(func(t *assert.CollectT) {
				response, err := http.Get(m.metrics + "/livez")
				require.NoError(t, err)
				response.Body.Close()
				require.Equal(t, http.StatusOK, response.StatusCode)
			})
		}
		s.expect(data, all...)
		tenant := s.connect("tenant", "", all[2].clients)
		_, err := tenant.Put(s.Context(), "/tenant/key", "")
		require.NoError(s, err)
		_, err = tenant.Put(s.Context(), "/other/key", "")
		require.ErrorContains(s, err, "permission denied")
	})
}
