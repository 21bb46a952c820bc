// Calls over gRPC and HTTP.

package main

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"regexp"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc"
	"google.golang.org/grpc/peer"

	. "etcdclients/harness"
)

// The default of etcdctl, and the timeout of a request in Kubernetes' leader election.
const callTimeout = 5 * time.Second

// A call is one unit of an application's work. It has no retries except those of its library.
type call func(context.Context) error

func (c call) withTimeout(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	return c(ctx)
}

// observe makes the call, and notes when and where it ran.
func (c call) observe(ctx context.Context) outcome {
	var address string
	began := time.Now()
	err := c.withTimeout(context.WithValue(ctx, addressKey{}, &address))
	return outcome{since(began), address, err}
}

// The key of a context's *string, which receives the address that the last request was sent to.
type addressKey struct{}

func noteAddress(ctx context.Context, method string, request, response any,
	connection *grpc.ClientConn, invoke grpc.UnaryInvoker, options ...grpc.CallOption) error {
	var target peer.Peer
	err := invoke(ctx, method, request, response, connection,
		append(options, grpc.Peer(&target))...)

	if address, isObserved := ctx.Value(addressKey{}).(*string); isObserved {
		// A request that was never sent must not inherit the address of an earlier one.
		*address = ""
		if target.Addr != nil {
			*address = target.Addr.String()
		}
	}
	return err
}

// newClient returns etcd's client, with its default retries and backoff.
func newClient(ctx context.Context, endpoints []string, who credentials) *clientv3.Client {
	return Must(clientv3.New(clientv3.Config{
		Context:     ctx,
		Endpoints:   endpoints,
		TLS:         who.tls,
		Username:    who.user,
		Password:    who.password,
		DialOptions: []grpc.DialOption{grpc.WithChainUnaryInterceptor(noteAddress)},
		Logger:      zap.NewNop(),
	}))
}

// probe returns a call that succeeds if a GET of the URL does.
func probe(url string) call {
	return func(ctx context.Context) error {
		request := Must(http.NewRequestWithContext(ctx, http.MethodGet, url, nil))
		body, err := send(http.DefaultClient, request)
		if err != nil {
			return err
		}
		return body.Close()
	}
}

// A failed health check also lists its many parts that have passed.
var passedChecks = regexp.MustCompile(`\[\+\].*\n`)

// send returns the body of a successful response. The body of any other becomes the error.
func send(client *http.Client, request *http.Request) (io.ReadCloser, error) {
	response, err := client.Do(request)
	if err != nil {
		return nil, err
	}
	if response.StatusCode < http.StatusMultipleChoices {
		return response.Body, nil
	}

	defer response.Body.Close()
	reason, _ := io.ReadAll(response.Body)
	reason = passedChecks.ReplaceAll(reason, nil)
	return nil, fmt.Errorf("%s: %s: %s", request.URL.Path, response.Status, reason)
}
