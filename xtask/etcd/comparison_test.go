// The same requests go to a real etcd and to a follower of ours. The answers must be equal.
package etcdclients

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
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

func findMethod(name string) protoreflect.MethodDescriptor {
	if strings.Count(name, ".") == 1 {
		name = "etcdserverpb." + name
	}
	found := must(protoregistry.GlobalFiles.FindDescriptorByName(protoreflect.FullName(name)))
	return found.(protoreflect.MethodDescriptor)
}

func openStream(ctx context.Context, conn *grpc.ClientConn, method protoreflect.MethodDescriptor) grpc.ClientStream {
	path := fmt.Sprintf("/%s/%s", method.Parent().FullName(), method.Name())
	return must(conn.NewStream(ctx, &grpc.StreamDesc{ClientStreams: true, ServerStreams: true},
		path, grpc.MaxCallRecvMsgSize(1<<30)))
}

// call sends requests in the text format of protobuf, and returns the answers in the same.
func (n *node) call(name string, requests ...string) string {
	method := findMethod(name)
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	if method.Name() == "Watch" || method.Name() == "Observe" {
		// These never end.
		time.AfterFunc(time.Second, cancel)
	}
	stream := openStream(ctx, n.ActiveConnection(), method)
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
