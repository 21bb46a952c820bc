// The same requests go to a real etcd and to a follower of ours. The answers must be equal.
package etcdclients

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"os"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	_ "go.etcd.io/etcd/server/v3/etcdserver/api/v3election/v3electionpb"
	_ "go.etcd.io/etcd/server/v3/etcdserver/api/v3lock/v3lockpb"
	"google.golang.org/grpc"
	_ "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/protobuf/encoding/prototext"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"
	"google.golang.org/protobuf/types/dynamicpb"
)

type pair struct {
	*testing.T
	etcd, ours *node
}

func startPair(t *testing.T) pair {
	nodes := startCluster(t, 3)
	follower := nodes[0]
	if leader(t, nodes) == follower {
		follower = nodes[1]
	}
	return pair{t, startEtcd(t, t.TempDir()), follower}
}

// The numbers in which any two clusters differ.
var ownNumbers = regexp.MustCompile(`\b(cluster_id|member_id|raft_term|hash)("?: ?"?)\d+`)

func withoutOwnNumbers(text string) string { return ownNumbers.ReplaceAllString(text, "${1}${2}0") }

// call sends requests in the text format of protobuf, and returns the answers in the same.
func (n *node) call(name string, requests ...string) string {
	if strings.Count(name, ".") == 1 {
		name = "etcdserverpb." + name
	}
	found := must(protoregistry.GlobalFiles.FindDescriptorByName(protoreflect.FullName(name)))
	method := found.(protoreflect.MethodDescriptor)
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	if method.Name() == "Watch" || method.Name() == "Observe" {
		// These never end.
		time.AfterFunc(time.Second, cancel)
	}
	path := fmt.Sprintf("/%s/%s", method.Parent().FullName(), method.Name())
	stream := must(n.ActiveConnection().NewStream(ctx, &grpc.StreamDesc{ClientStreams: true, ServerStreams: true},
		path, grpc.MaxCallRecvMsgSize(1<<30)))
	for _, text := range requests {
		request := dynamicpb.NewMessage(method.Input())
		must(0, prototext.Unmarshal([]byte(text), request))
		stream.SendMsg(request)
	}
	stream.CloseSend()
	var answers strings.Builder
	for {
		answer := dynamicpb.NewMessage(method.Output())
		if err := stream.RecvMsg(answer); err != nil {
			if err != io.EOF && ctx.Err() != context.Canceled {
				answers.WriteString(err.Error())
			}
			return withoutOwnNumbers(answers.String())
		}
		fmt.Fprintln(&answers, answer)
	}
}

func (p pair) same(method string, requests ...string) {
	p.Helper()
	theirs, ours := p.etcd.call(method, requests...), p.ours.call(method, requests...)
	if theirs != ours {
		p.Errorf("%s %.1500s\netcd: %.1500s\nours: %.1500s", method, requests, theirs, ours)
	}
}

// post returns the status and the objects of an answer in JSON.
func (n *node) post(path, body string) []any {
	client := http.Client{Timeout: 2 * time.Second}
	response := must(client.Post("http://"+n.address+path, "", strings.NewReader(body)))
	defer response.Body.Close()
	// A watch ends with the timeout.
	text, _ := io.ReadAll(response.Body)
	answer := []any{response.StatusCode}
	for line := range strings.Lines(withoutOwnNumbers(string(text))) {
		var object map[string]any
		must(0, json.Unmarshal([]byte(line), &object))
		// Only clients of older versions read this copy of the message.
		if _, isText := object["error"].(string); isText {
			delete(object, "error")
		}
		answer = append(answer, object)
	}
	return answer
}

func TestListedRequestsHaveTheAnswersOfEtcd(t *testing.T) {
	both := startPair(t)
	for line := range strings.Lines(string(must(os.ReadFile("requests.txt")))) {
		switch method, request, _ := strings.Cut(strings.TrimSpace(line), " "); {
		case method == "" || method == "#":
		case method[0] == '/':
			assert.Equal(t, both.etcd.post(method, request), both.ours.post(method, request), line)
		default:
			both.same(method, strings.Split(request, ";")...)
		}
	}
}

func TestLongRequestsAndAnswersAreThoseOfEtcd(t *testing.T) {
	both := startPair(t)
	for i, size := range []int{1_500_000, 1_500_000, 1_572_700, 1_572_864, 2 << 20} {
		value := strings.Repeat(fmt.Sprint(9-i), size)
		both.same("KV.Put", fmt.Sprintf(`key:"b%d" value:%q`, i, value))
	}
	const all = `key:"a" range_end:"z"`
	both.same("KV.Range", all+` sort_target:VALUE`)
	both.same("KV.Txn", `success{request_range{`+all+`}}`)
	both.same("KV.Txn", `success{request_put{key:"b1" ignore_value:true prev_kv:true}}
		success{request_range{`+all+` sort_target:MOD sort_order:DESCEND limit:2}}
		success{request_txn{compare{key:"b0"} failure{request_delete_range{key:"b0" prev_kv:true}}}}
		success{request_range{`+all+` count_only:true}} success{request_put{key:"c"}}`)
	for i := range 80 {
		var puts string
		for j := range 128 {
			puts += fmt.Sprintf(`success{request_put{key:"k%d-%d" value:"%[2]d-%[1]d"}}`, i, j)
		}
		both.same("KV.Txn", puts)
	}
	both.same("KV.Range", all+` sort_target:VALUE keys_only:true`)
	both.same("KV.Range", all+` sort_order:DESCEND limit:10100 keys_only:true`)
	both.same("KV.DeleteRange", all+` prev_kv:true`)
}

func TestTransactionsNestAsDeepAsInEtcd(t *testing.T) {
	both := startPair(t)
	for _, levels := range []int{8, 50, 127, 128, 129, 1000} {
		for _, innermost := range []string{"", `success{request_put{key:"a" prev_kv:true}}`} {
			both.same("KV.Txn", strings.Repeat("success{request_txn{", levels)+innermost+strings.Repeat("}}", levels))
		}
	}
}

// A generator writes requests about a few keys, so that they meet.
type generator struct {
	*rand.Rand
	revision int64
}

func (g generator) oneOf(choices ...string) string { return choices[g.IntN(len(choices))] + " " }

func (g generator) sometimes(fields ...string) (chosen string) {
	for _, field := range fields {
		if g.IntN(6) == 0 {
			chosen += field + " "
		}
	}
	return chosen
}

func (g generator) recent(field string) string {
	return fmt.Sprint(field, ":", max(0, g.revision+1-g.Int64N(15)))
}

func (g generator) key() string { return fmt.Sprintf(`key:"%c" `, 'a'+g.IntN(10)) }

func (g generator) put() string {
	return g.key() + g.oneOf(`value:"1"`, `value:"2"`, `value:"3"`, "", "ignore_value:true") +
		g.oneOf("", "", "", "", "lease:7", "ignore_lease:true") + g.sometimes("prev_kv:true")
}

func (g generator) delete() string {
	return g.key() + g.sometimes(g.oneOf(`range_end:"e"`, `range_end:"z"`), "prev_kv:true")
}

func (g generator) read() string {
	order := g.oneOf("sort_order:1", "sort_order:2") + fmt.Sprint("sort_target:", g.IntN(5))
	return g.key() + g.oneOf("", `range_end:"g"`, `range_end:"\0"`) + g.oneOf("", order) +
		g.sometimes("limit:2", "count_only:true", g.recent("revision"),
			g.recent("min_mod_revision"), g.recent("max_create_revision"))
}

func (g generator) transaction(nests bool) (text string) {
	for range g.IntN(3) {
		target := g.oneOf("version:1", "version:-1", "target:CREATE", `target:VALUE value:"2"`,
			g.recent("target:MOD mod_revision"), "target:LEASE lease:7", "target:VALUE")
		keys := g.key() + g.sometimes(`range_end:"g"`)
		text += fmt.Sprintf("compare{%s result:%d %s}", keys, g.IntN(4), target)
	}
	for range g.IntN(6) {
		operations := []string{"request_put{" + g.put(), "request_range{" + g.read()}
		// etcd overlooks some keys that a nested transaction deletes and another one puts.
		if nests {
			operations = append(operations,
				"request_delete_range{"+g.delete(), "request_txn{"+g.transaction(false))
		}
		text += g.oneOf("success{", "failure{") + g.oneOf(operations...) + "}}"
	}
	return text
}

func TestRandomRequestsHaveTheAnswersOfEtcd(t *testing.T) {
	both, g := startPair(t), generator{Rand: rand.New(rand.NewPCG(1, 2))}
	for round := 1; round <= 1000 && !t.Failed(); round++ {
		g.revision = must(both.etcd.Get(t.Context(), "a")).Header.Revision
		both.same("KV.Put", g.put())
		both.same("KV.Range", g.read())
		both.same("KV.Txn", g.transaction(true))
		switch round % 100 {
		case 5:
			both.same("Lease.LeaseGrant", "ID:7 TTL:1000")
		case 0:
			both.same("Lease.LeaseRevoke", "ID:7")
			both.same("Watch.Watch",
				`create_request{range_end:"\0" prev_kv:true `+g.recent("start_revision")+"}")
			both.same("KV.Compact", g.recent("revision"))
		}
	}
}
