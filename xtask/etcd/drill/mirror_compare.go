// Compares a standby with its source through etcd's client, independently of the mirror.

package main

import (
	"context"
	"crypto/sha256"
	"fmt"
	"slices"

	clientv3 "go.etcd.io/etcd/client/v3"

	. "etcdclients/harness"
)

// A listing describes a part of a store, with a line for each item.
type listing func(context.Context, *clientv3.Client) ([]string, error)

func currentRevision(ctx context.Context, client clientv3.KV) (int64, error) {
	response, err := client.Get(ctx, markerKey)
	if err != nil {
		return 0, err
	}
	return response.Header.Revision, nil
}

// compareKeys compares at the standby's revision, so the writes may continue.
func (s standby) compareKeys(m *member) (revision int64, count int) {
	client := s.connectTo(m)
	defer client.Close()

	s.waitFor("the keys of both stores", func(ctx context.Context) (err error) {
		if revision, err = currentRevision(ctx, client); err == nil {
			count, err = s.compare(m, keysAt(revision))
		}
		return err
	})
	return revision, count
}

// compare returns the number of items. A difference fails the trial, and is never retried.
func (s standby) compare(m *member, list listing) (int, error) {
	ctx, cancel := context.WithTimeout(s.ctx, patience)
	defer cancel()
	client := s.connectTo(m)
	defer client.Close()

	expected, err := list(ctx, s.source.operator)
	if err != nil {
		return 0, err
	}
	actual, err := list(ctx, client)
	if err != nil {
		return 0, err
	}

	difference := firstDifference(expected, actual)
	Expect(difference == "", "%s differs from etcd: %s", m.name, difference)
	return len(actual), nil
}

// firstDifference sorts both listings. It returns an empty string if they are equal.
func firstDifference(expected, actual []string) string {
	slices.Sort(expected)
	slices.Sort(actual)

	for index := range min(len(expected), len(actual)) {
		if actual[index] != expected[index] {
			return fmt.Sprintf("it has %s instead of %s", actual[index], expected[index])
		}
	}
	if len(actual) != len(expected) {
		return fmt.Sprintf("it has %d items instead of %d", len(actual), len(expected))
	}
	return ""
}

func keysAt(revision int64) listing {
	return func(ctx context.Context, client *clientv3.Client) (lines []string, _ error) {
		for from := "\x00"; ; {
			page, err := client.Get(ctx, from,
				clientv3.WithFromKey(), clientv3.WithRev(revision), clientv3.WithLimit(2000))
			if err != nil {
				return nil, err
			}

			for _, pair := range page.Kvs {
				const format = "%q (created %d, modified %d, version %d, lease %x, hash %x)"
				lines = append(lines, fmt.Sprintf(format, pair.Key, pair.CreateRevision,
					pair.ModRevision, pair.Version, pair.Lease, sha256.Sum256(pair.Value)))
				from = string(pair.Key) + "\x00"
			}
			if !page.More {
				return lines, nil
			}
		}
	}
}

func listLeases(ctx context.Context, client *clientv3.Client) (lines []string, _ error) {
	all, err := client.Leases(ctx)
	if err != nil {
		return nil, err
	}

	for _, lease := range all.Leases {
		times, err := client.TimeToLive(ctx, lease.ID)
		if err != nil {
			return nil, err
		}
		lines = append(lines, fmt.Sprintf("lease %x (TTL %d)", lease.ID, times.GrantedTTL))
	}
	return lines, nil
}

func listUsers(ctx context.Context, client *clientv3.Client) (lines []string, _ error) {
	all, err := client.UserList(ctx)
	if err != nil {
		return nil, err
	}

	for _, name := range all.Users {
		user, err := client.UserGet(ctx, name)
		if err != nil {
			return nil, err
		}
		lines = append(lines, fmt.Sprintf("user %s (roles %q)", name, user.Roles))
	}
	return lines, nil
}
