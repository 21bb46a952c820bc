// Sends the requests of a history to our node, replays them to etcd, and compares the responses.
package etcdclients

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"io"
	"regexp"
	"slices"
	"strings"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/protobuf/encoding/prototext"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"
)

// A side is one of the two servers.
type side struct {
	name string
	conn *grpc.ClientConn
}

func newSide(t *testing.T, name string, server *node) side {
	// With a fixed window, most of a large response stays in the server until it is received.
	conn := must(grpc.NewClient(server.address, grpc.WithStaticStreamWindowSize(256<<10),
		grpc.WithStaticConnWindowSize(16<<20), grpc.WithTransportCredentials(insecure.NewCredentials())))
	t.Cleanup(func() { conn.Close() })
	return side{name, conn}
}

func newMessage(kind protoreflect.MessageDescriptor) proto.Message {
	return must(protoregistry.GlobalTypes.FindMessageByName(kind.FullName())).New().Interface()
}

func parse(method, text string) proto.Message {
	request := newMessage(findMethod(method).Input())
	must(0, prototext.Unmarshal([]byte(text), request))
	return request
}

type sent struct {
	grpc.ClientStream
	output protoreflect.MessageDescriptor
	cancel context.CancelFunc
	// What has been received so far.
	whole    result
	hasEnded bool
}

func (s side) send(t *testing.T, name string, request proto.Message) *sent {
	ctx, cancel := context.WithTimeout(t.Context(), 3*timeout)
	method := findMethod(name)
	stream := openStream(ctx, s.conn, method)
	// Receiving reports the error.
	stream.SendMsg(request)
	stream.CloseSend()
	return &sent{ClientStream: stream, output: method.Output(), cancel: cancel}
}

// A result is a response or an error.
type result struct {
	response proto.Message
	err      error
}

func (s *sent) receive() result {
	defer s.cancel()
	for !s.hasEnded {
		s.receiveMessage()
	}
	return s.whole
}

// receiveMessage merges the messages of RangeStream, because each server may cut them where it likes.
func (s *sent) receiveMessage() {
	message := newMessage(s.output)
	if err := s.RecvMsg(message); err != nil {
		s.hasEnded = true
		if err != io.EOF {
			s.whole = result{err: err}
		}
		return
	}

	if part, is := message.(*pb.RangeStreamResponse); is {
		message = part.RangeResponse
	}
	if s.whole.response == nil {
		s.whole.response = message
	} else {
		proto.Merge(s.whole.response, message)
	}
}

type withHeader interface{ GetHeader() *pb.ResponseHeader }

// revision returns 0 for an error.
func (r result) revision() int64 {
	if r.response == nil {
		return 0
	}
	return r.response.(withHeader).GetHeader().GetRevision()
}

// An exchange is a request with the result from our node.
type exchange struct {
	method, text string
	request      proto.Message
	result
	// Of a read in the background, whose result is received by check.
	inFlight *sent
	isPinned bool
}

// do sends a request to our node, and waits for the result.
func (h *history) do(method, text string) result {
	e := &exchange{method: method, text: text, request: parse(method, text)}
	e.result = h.ours.send(h.T, method, e.request).receive()
	h.pending = append(h.pending, e)
	h.revision = max(h.revision, e.revision())
	if compaction, is := e.request.(*pb.CompactionRequest); is && e.err == nil {
		h.compacted = compaction.Revision
	}
	return e.result
}

// background sends a read that races with the next requests.
func (h *history) background(method, text string) *exchange {
	e := &exchange{method: method, text: text, request: parse(method, text)}
	e.inFlight = h.ours.send(h.T, method, e.request)
	h.pending = append(h.pending, e)
	return e
}

// pinned sends a read, and waits until our node has chosen its revision.
func (h *history) pinned(method, text string) {
	e := h.background(method, text)
	e.isPinned = true

	if method == "KV.RangeStream" {
		// The headers of a stream are sent before anything is read.
		e.inFlight.receiveMessage()
	} else {
		e.inFlight.Header()
	}
}

// check replays the pending requests to etcd, and compares all responses and events so far.
func (h *history) check() {
	for _, e := range h.pending {
		if e.inFlight != nil {
			e.result = e.inFlight.receive()
		}
	}
	var reads []*exchange
	for _, e := range h.pending {
		if e.method == "KV.Compact" {
			// etcd looks previous pairs up only when it sends an event.
			for _, w := range h.watches {
				w.etcd.catchUp(h, h.replayed)
			}
		}
		if e.inFlight != nil {
			reads = append(reads, e)
		} else {
			h.require(e, h.replay(e))
			h.replayed = max(h.replayed, e.revision())
		}
		reads = slices.DeleteFunc(reads, h.place)
	}
	for _, e := range reads {
		h.require(e, cmp.Or(h.replay(e), "the read fits no revision since it was sent"))
	}
	h.pending = nil
	h.compareWatches()
}

// place compares a read from the background if etcd has reached its revision, and says so.
func (h *history) place(read *exchange) bool {
	switch {
	case read.isPinned || read.err == nil && read.revision() <= h.replayed:
		h.require(read, h.replay(read))
		return true
	case read.err != nil:
		// An error names no revision, so any since the request will do.
		return h.replay(read) == ""
	}
	return false
}

// replay sends a request to etcd, and describes how the results differ, if they do.
func (h *history) replay(e *exchange) string {
	theirs := h.etcd.send(h.T, e.method, e.request).receive()
	if e.err != nil || theirs.err != nil {
		if fmt.Sprint(e.err) != fmt.Sprint(theirs.err) {
			return fmt.Sprintf("error\n  etcd: %v\n  ours: %v", theirs.err, e.err)
		}
		h.count(e, nil)
		return ""
	}
	h.count(e, theirs.response)
	h.normalise(e.request, theirs.response, e.response, e.response)
	return difference("response", theirs.response, e.response)
}

func (h *history) require(e *exchange, difference string) {
	if difference != "" {
		h.differs(e.method+" "+abbreviate(longValue.ReplaceAllString(e.text, "$1..."), 1500), difference)
	}
	outcome := fmt.Sprint("revision ", e.revision())
	if e.err != nil {
		outcome = e.err.Error()
	}
	h.trail = append(h.trail[max(0, len(h.trail)-5):],
		fmt.Sprintf("%s %s -> %s", e.method, abbreviate(e.text, 160), outcome))
}

// differs ends the history, because all later results could differ for the same reason.
func (h *history) differs(subject, difference string) {
	h.Fatalf("HISTORY_SEEDS=%d, at a %s, %s, compacted to %d:\n%s\n%s\nafter:\n  %s", h.seed, h.role,
		h.round, h.compacted, subject, difference, strings.Join(h.trail, "\n  "))
}

var longValue = regexp.MustCompile(`("\w{14})\w{10,}`)

func abbreviate(text string, length int) string {
	// The expression is too slow for megabytes, so only the start of a long request is shown.
	if len(text) > 8*length {
		text = text[:8*length] + "..."
	}
	text = strings.Join(strings.Fields(longValue.ReplaceAllString(text, "$1...")), " ")
	if len(text) > length {
		return text[:length] + "..."
	}
	return text
}

// difference describes the first field in which two messages differ, or returns "".
func difference(path string, theirs, ours proto.Message) string {
	if proto.Equal(theirs, ours) {
		return ""
	}
	a, b := theirs.ProtoReflect(), ours.ProtoReflect()
	fields := a.Descriptor().Fields()
	// A pair is shown whole, so that its key is. Its value is abbreviated.
	pair, isPair := theirs.(*mvccpb.KeyValue)
	if isPair {
		x, y := pair.GetValue(), ours.(*mvccpb.KeyValue).GetValue()
		for at := range min(len(x), len(y)) {
			if x[at] != y[at] {
				path += fmt.Sprintf(".value[%d]", at)
				break
			}
		}
	}
	for i := 0; i < fields.Len() && !isPair; i++ {
		field := fields.Get(i)
		x, y, path := a.Get(field), b.Get(field), path+"."+string(field.Name())
		switch {
		case x.Equal(y):
		case field.IsList():
			x, y := x.List(), y.List()
			at := 0
			for at < min(x.Len(), y.Len()) && x.Get(at).Equal(y.Get(at)) {
				at++
			}
			if x.Len() != y.Len() || field.Message() == nil {
				return fmt.Sprintf("%s[%d]\n  etcd: %s\n  ours: %s", path, at, element(x, at), element(y, at))
			}
			return difference(fmt.Sprintf("%s[%d]", path, at),
				x.Get(at).Message().Interface(), y.Get(at).Message().Interface())
		case field.Message() != nil:
			return difference(path, x.Message().Interface(), y.Message().Interface())
		default:
			return fmt.Sprintf("%s\n  etcd: %v\n  ours: %v", path, x, y)
		}
	}
	return fmt.Sprintf("%s\n  etcd: %s\n  ours: %s", path, describe(theirs), describe(ours))
}

func describe(message proto.Message) string {
	return fmt.Sprintf("%s (%d bytes)", abbreviate(fmt.Sprint(message), 300), proto.Size(message))
}

func element(list protoreflect.List, at int) string {
	text := "nothing"
	if at < list.Len() {
		if message, is := list.Get(at).Interface().(protoreflect.Message); is {
			text = describe(message.Interface())
		} else {
			text = fmt.Sprintf("%q", list.Get(at).Interface())
		}
	}
	return fmt.Sprintf("%s, of %d", text, list.Len())
}

func clearOwnNumbers(header *pb.ResponseHeader) {
	if header != nil {
		header.ClusterId, header.MemberId, header.RaftTerm = 0, 0, 0
	}
}

// normalise removes from two responses what may differ. `whole` is our outermost response.
func (h *history) normalise(request, theirs, ours, whole proto.Message) {
	clearOwnNumbers(theirs.(withHeader).GetHeader())
	clearOwnNumbers(ours.(withHeader).GetHeader())
	switch theirs := theirs.(type) {
	case *pb.LeaseTimeToLiveResponse:
		// The remaining time passes, and etcd lists the keys in the order of a hash table.
		for _, response := range []*pb.LeaseTimeToLiveResponse{theirs, ours.(*pb.LeaseTimeToLiveResponse)} {
			response.TTL = min(response.TTL, 1)
			slices.SortFunc(response.Keys, bytes.Compare)
		}
	case *pb.RangeResponse:
		request, ours := request.(*pb.RangeRequest), ours.(*pb.RangeResponse)
		if stopsShort(request, theirs, ours, whole) {
			h.tolerate("a range in a transaction stops short of its limit")
			theirs.Kvs, theirs.More = theirs.Kvs[:len(ours.Kvs)], true
		}
		// A known difference: etcd 3.7 takes these pairs from its index, which has no leases.
		if request.KeysOnly && request.SortTarget != pb.RangeRequest_VALUE && clearLeases(ours) {
			h.tolerate("keys_only returns leases")
		}
		// Go sorts up to 12 elements by insertion. Beyond that, etcd's order of ties is arbitrary.
		if request.SortTarget != pb.RangeRequest_KEY && theirs.Count > 12 {
			orderTies(request, theirs)
			orderTies(request, ours)
		}
	case *pb.TxnResponse:
		ours := ours.(*pb.TxnResponse)
		operations := branch(request.(*pb.TxnRequest), theirs)
		if theirs.Succeeded != ours.Succeeded || len(ours.Responses) != len(operations) {
			return
		}
		for i, operation := range operations {
			if a, b := chosen(theirs.Responses[i]), chosen(ours.Responses[i]); proto.MessageName(a) == proto.MessageName(b) {
				h.normalise(chosen(operation), a, b, whole)
			}
		}
	}
}

func branch(request *pb.TxnRequest, response *pb.TxnResponse) []*pb.RequestOp {
	if response.Succeeded {
		return request.Success
	}
	return request.Failure
}

// chosen returns the request in a RequestOp, or the response in a ResponseOp.
func chosen(operation proto.Message) proto.Message {
	message := operation.ProtoReflect()
	return message.Get(message.WhichOneof(message.Descriptor().Oneofs().Get(0))).Message().Interface()
}

// stopsShort recognises a known difference: in a transaction, our range with a revision and a limit
// ends with `more` once the response has the pairs or the bytes of a page.
func stopsShort(request *pb.RangeRequest, theirs, ours *pb.RangeResponse, whole proto.Message) bool {
	_, inTransaction := whole.(*pb.TxnResponse)
	if !inTransaction || request.Revision == 0 || request.Limit == 0 || len(ours.Kvs) >= len(theirs.Kvs) {
		return false
	}
	var s shape
	s.add(whole)
	return s.readPairs+s.previousPairs >= pagePairs ||
		proto.Size(whole)+proto.Size(theirs.Kvs[len(ours.Kvs)]) > pageBytes
}

func clearLeases(response *pb.RangeResponse) (hadAny bool) {
	for _, pair := range response.Kvs {
		hadAny = hadAny || pair.Lease != 0
		pair.Lease = 0
	}
	return hadAny
}

// orderTies sorts pairs of equal rank by key. If the limit may have split the last tie, only the
// rank of its pairs remains.
func orderTies(request *pb.RangeRequest, response *pb.RangeResponse) {
	rank := func(pair *mvccpb.KeyValue) *mvccpb.KeyValue {
		switch request.SortTarget {
		case pb.RangeRequest_VERSION:
			return &mvccpb.KeyValue{Version: pair.Version}
		case pb.RangeRequest_CREATE:
			return &mvccpb.KeyValue{CreateRevision: pair.CreateRevision}
		case pb.RangeRequest_MOD:
			return &mvccpb.KeyValue{ModRevision: pair.ModRevision}
		}
		return &mvccpb.KeyValue{Value: pair.Value}
	}
	for rest := response.Kvs; len(rest) > 0; {
		first, length := rank(rest[0]), 1
		for length < len(rest) && proto.Equal(first, rank(rest[length])) {
			length++
		}
		tie := rest[:length]
		slices.SortFunc(tie, func(a, b *mvccpb.KeyValue) int { return bytes.Compare(a.Key, b.Key) })
		if rest = rest[length:]; len(rest) == 0 && response.More {
			for i := range tie {
				tie[i] = first
			}
		}
	}
}
