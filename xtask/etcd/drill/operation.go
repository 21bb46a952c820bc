// The table of operations. Each registers itself, so a new one needs only its own file.

package main

import (
	"maps"
	"slices"
	"strings"

	. "etcdclients/harness"
)

type operation struct {
	name string
	// Whether the cluster is bootstrapped with the store's previous release.
	startsOnPrevious bool
	// The etcd on which a migration begins; nil for other operations.
	origin *origin
	// Performs one round, and leaves the cluster healthy.
	perform func(*cluster)

	// Whether it needs a second cluster.
	usesStandby bool
	// Replaces the usual course of a trial, for an operation that has no rounds.
	run func(*trial)
	// What such a trial has shown if it passes.
	claim string
}

func (o operation) isMigration() bool { return o.origin != nil }

var operations = map[string]operation{}

func register(o operation) { operations[o.name] = o }

// selectOperations parses a list with commas. An empty list selects all operations.
func selectOperations(list string) (selected []operation) {
	all := strings.Join(slices.Sorted(maps.Keys(operations)), ",")
	if list == "" {
		list = all
	}

	for name := range strings.SplitSeq(list, ",") {
		operation, exists := operations[name]
		Expect(exists, "there is no operation %q: choose from %s", name, all)
		selected = append(selected, operation)
	}
	return selected
}
