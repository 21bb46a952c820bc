// Writers that never overwrite a key, so that every acknowledged write must exist at the end.
//
// Watchers cannot show this for a switch: they may get an event from etcd that the standby lacks.

package main

import (
	"context"
	"crypto/rand"
	"fmt"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	. "etcdclients/harness"
)

type ledger struct {
	client *clientv3.Client
	prefix string
	// The revision of each acknowledged key.
	revisions map[string]int64
}

func setUpLedgers(t *trial) {
	record := t.newRecord("ledgers")
	byPassword := t.security.asApplication()
	byCertificate := t.addCertificateUser()

	for number, who := range []credentials{byPassword, byPassword, byCertificate} {
		l := ledger{t.connectWith(who), fmt.Sprintf("/ledgers/%d/", number), map[string]int64{}}
		t.writeEvery(50*time.Millisecond, record, l.add)
		t.finalChecks = append(t.finalChecks, func() { t.waitFor(l.prefix, l.audit) })
	}
}

func (l ledger) add(ctx context.Context) error {
	key := l.prefix + rand.Text()
	response, err := l.client.Put(ctx, key, "written")
	if err == nil {
		l.revisions[key] = response.Header.Revision
	}
	return err
}

func (l ledger) audit(ctx context.Context) error {
	stored, err := l.client.Get(ctx, l.prefix, clientv3.WithPrefix())
	if err != nil {
		return err
	}

	lost := len(l.revisions)
	for _, pair := range stored.Kvs {
		if l.revisions[string(pair.Key)] == pair.ModRevision {
			lost--
		}
	}
	Expect(lost == 0, "%s has lost %d acknowledged writes", l.prefix, lost)
	return nil
}
