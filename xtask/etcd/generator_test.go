// The requests of a seeded history, in the text format of protobuf. See history_test.go.
package etcdclients

import (
	"fmt"
	"math/rand/v2"
	"strings"
)

// A space is a set of numbered keys with one prefix.
type space struct {
	prefix     string
	keys       int
	valueBytes []int
}

var (
	// So few keys and values that requests meet, and that comparisons hold.
	fewKeys = space{"a/", 10, []int{0, 1, 1, 1}}
	// More pairs than a page has. The index stores these keys inline, unlike the next ones.
	manyKeys = space{"b/", pagePairs + 2500, []int{0, 1, 8, 30}}
	// More bytes than a page has.
	mediumValues = space{"c/registry/pods/some-namespace/", 2400, []int{1500, 2000, 2500}}
	largeValues  = space{"d/", 24, []int{4 << 10, 70_000, 600_000, 1_200_000}}
	// So many that the sweep of their deletion outlasts several requests.
	longSweep = space{"e/", 50_000, []int{1}}
	// Values that need a raised limit, some of them larger than a page.
	hugeValues = space{"f/", 4, []int{100, 1_800_000, 5_000_000}}
)

func (s space) name(number int) string { return fmt.Sprintf("%s%05d", s.prefix, number) }

func (s space) between(first, end int) string {
	return fmt.Sprintf("key:%q range_end:%q ", s.name(first), s.name(end))
}

func (s space) all() string { return s.between(0, s.keys) }

// The lease of random puts. It does not always exist.
const sharedLease = 7

type generator struct {
	*rand.Rand
	space
	limits
	revision, compacted int64
}

func pick[T any](g *generator, choices ...T) T { return choices[g.IntN(len(choices))] }

func (g *generator) oneOf(choices ...string) string { return pick(g, choices...) + " " }

func (g *generator) sometimes(fields ...string) (chosen string) {
	for _, field := range fields {
		if g.IntN(6) == 0 {
			chosen += field + " "
		}
	}
	return chosen
}

// past sets a field to a revision that is mostly readable, and often at the edge of the history.
func (g *generator) past(field string) string {
	readable := g.compacted + g.Int64N(g.revision-g.compacted+1)
	recent := g.revision + 1 - g.Int64N(6)
	revision := pick(g, readable, readable, recent, recent, g.compacted-g.Int64N(2))
	return fmt.Sprint(field, ":", max(0, revision), " ")
}

func (g *generator) key() string { return fmt.Sprintf("key:%q ", g.name(g.IntN(g.keys))) }

// span returns a key or a range, which may be empty or inverted.
func (g *generator) span() string {
	a, b := g.IntN(g.keys), g.IntN(g.keys)
	return pick(g, g.key(), g.key(), g.all(), g.between(a, b), g.between(min(a, b), max(a, b)),
		g.between(a, g.keys))
}

func (g *generator) value(maxBytes int) string {
	size := min(pick(g, g.valueBytes...), maxBytes)
	word := fmt.Sprint(1 + g.IntN(3))
	if size > 1 {
		// The odd length reveals a part that is misplaced by a power of two.
		word = fmt.Sprintf("%07x", g.IntN(1<<28))
	}
	return `value:"` + strings.Repeat(word, size/len(word)+1)[:size] + `" `
}

func (g *generator) put(maxBytes int) string {
	value := g.value(maxBytes)
	return g.key() + g.oneOf(value, value, value, value, "ignore_value:true") +
		g.oneOf("", "", "", "", fmt.Sprint("lease:", sharedLease), "ignore_lease:true") +
		g.sometimes("prev_kv:true")
}

// delete has no open end. etcd lets a transaction put a key in such a range, and we reject that.
func (g *generator) delete() string {
	return pick(g, g.key(), g.key(), g.span()) + g.oneOf("", "", "prev_kv:true")
}

func (g *generator) limit() string {
	limit := pick(g, 1, 2, 1+g.IntN(g.keys), pick(g, 500, sliceKeys, pagePairs)+g.IntN(3)-1)
	return fmt.Sprint("limit:", limit, " ")
}

// order is never a target alone: with a limit, etcd then sorts only the first keys, and we sort all.
func (g *generator) order() string {
	return g.oneOf("sort_order:ASCEND", "sort_order:DESCEND") +
		fmt.Sprint("sort_target:", g.IntN(5), " ")
}

func (g *generator) read() string {
	keys := g.span()
	if g.IntN(40) == 0 {
		keys = g.key() + `range_end:"\0" `
	}
	return keys + pick(g, "", "", "sort_order:DESCEND ", g.order(), g.order()) +
		pick(g, "", g.limit()) + pick(g, "", g.past("revision")) +
		g.sometimes("count_only:true", "keys_only:true",
			g.past(pick(g, "min_mod_revision", "max_mod_revision")),
			g.past(pick(g, "min_create_revision", "max_create_revision")))
}

// streamedRead has neither an order nor filters, which RangeStream rejects.
func (g *generator) streamedRead() string {
	return g.span() + g.sometimes(g.limit(), g.past("revision"), "keys_only:true", "count_only:true")
}

func (g *generator) transaction(nests bool) (text string) {
	for range g.IntN(3) {
		target := g.oneOf("version:1", "version:-1", "target:CREATE", `target:VALUE value:"2"`,
			g.past("target:MOD mod_revision"), g.past("target:CREATE create_revision"),
			fmt.Sprint("target:LEASE lease:", sharedLease), "target:VALUE")
		text += fmt.Sprintf("compare{%sresult:%d %s} ", pick(g, g.key(), g.span()), g.IntN(4), target)
	}
	for range g.IntN(6) {
		// etcd overlooks some keys that a nested transaction deletes and another one puts. We reject all.
		kinds := 2
		if nests {
			kinds = 4
		}
		text += pick(g, "success{", "failure{")
		switch g.IntN(kinds) {
		case 0:
			text += "request_put{" + g.put(50_000)
		case 1:
			text += "request_range{" + g.read()
		case 2:
			text += "request_delete_range{" + g.delete()
		case 3:
			text += "request_txn{" + g.transaction(false)
		}
		text += "}} "
	}
	return text
}

// request returns a method of the service KV, and a request for it.
func (g *generator) request() (method, text string) {
	switch g.IntN(12) {
	case 0, 1, 2:
		return "KV.Put", g.put(g.requestBytes())
	case 3, 4, 5:
		return "KV.Range", g.read()
	case 6:
		return "KV.RangeStream", g.streamedRead()
	case 7:
		return "KV.DeleteRange", g.delete()
	default:
		return "KV.Txn", g.transaction(true)
	}
}

// fills returns transactions that put a range of keys, in ascending or in random order.
func (g *generator) fills(first, end int, lease int) (transactions []string) {
	offsets, isShuffled := g.Perm(end-first), g.IntN(2) == 0
	var text strings.Builder
	operations := 0
	for i, offset := range offsets {
		if !isShuffled {
			offset = i
		}
		put := fmt.Sprintf("success{request_put{key:%q %slease:%d}} ",
			g.name(first+offset), g.value(g.requestBytes()), lease)
		if operations == g.maxTxnOps || text.Len()+len(put) > g.requestBytes() {
			transactions = append(transactions, text.String())
			text.Reset()
			operations = 0
		}
		text.WriteString(put)
		operations++
	}
	return append(transactions, text.String())
}

func (g *generator) watch() string {
	return g.span() + pick(g, "", g.past("start_revision")) +
		g.oneOf("", "prev_kv:true") + g.oneOf("", "fragment:true") +
		g.sometimes("filters:NOPUT", "filters:NODELETE")
}
