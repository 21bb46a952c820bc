// The stores that are compared. Nothing else in the drill distinguishes them.

package main

import "flag"

type store struct {
	name              string
	current, previous server
	// These precede etcd's flags.
	arguments   []string
	environment []string
	// Whether its results decide the verdict.
	isJudged bool
}

var stores = map[string]store{
	"quorate": {
		name:      "Quorate",
		current:   serverFlag("quorate", "the path of kv-server"),
		previous:  serverFlag("previous-quorate", "the path of the last release's kv-server"),
		arguments: []string{"etcd"},
		// As in the production guide.
		environment: []string{"KV_WAIT_FOR_LEADER=forever"},
		isJudged:    true,
	},
	"etcd": {
		name:     "etcd",
		current:  serverFlag("etcd", "the path of etcd"),
		previous: serverFlag("previous-etcd", "the path of etcd's previous minor release"),
	},
}

// A server is one version of a store. The flag of the same name gives its binary.
type server struct {
	name   string
	binary *string
}

func serverFlag(name, usage string) server {
	return server{name, flag.String(name, "", usage)}
}
