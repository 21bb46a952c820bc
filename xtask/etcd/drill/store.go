// The stores that are compared, and their binaries.

package main

import "flag"

type store struct {
	name              string
	current, previous server
	// Whether its results decide the verdict.
	isJudged bool
}

var (
	etcd35 = server{binary: binaryFlag("etcd-3.5"), experimentalPrefix: "experimental-"}
	etcd36 = server{binary: binaryFlag("etcd-3.6")}
	etcd37 = server{binary: binaryFlag("etcd-3.7")}
)

var stores = map[string]store{
	"quorate": {
		name:     "Quorate",
		current:  quorate(binaryFlag("quorate")),
		previous: previousQuorate(binaryFlag("previous-quorate")),
		isJudged: true,
	},
	"etcd": {name: "etcd", current: etcd37, previous: etcd36},
}

// A server is one version of a store.
type server struct {
	binary
	// These precede etcd's flags.
	arguments   []string
	environment []string
	// This precedes the names of the flags that are stable only since etcd 3.6.
	experimentalPrefix string
}

func quorate(b binary) server {
	return server{binary: b, arguments: []string{"etcd"}}
}

// previousQuorate needs a variable for what is now the default.
func previousQuorate(b binary) server {
	s := quorate(b)
	s.environment = []string{"KV_WAIT_FOR_LEADER=forever"}
	return s
}

// A binary gets its path from the flag of the same name.
type binary struct {
	name string
	path *string
}

func binaryFlag(name string) binary {
	return binary{name, flag.String(name, "", "the path of this binary")}
}
