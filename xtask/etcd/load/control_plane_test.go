package main

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
)

func TestTheScheduleHasItsRateAndMix(t *testing.T) {
	counts := make([]int, 3)
	for due, index := range (schedule{Rate: 400, Mix: []int{3, 0, 1}}).arrivals(epoch) {
		if due.Sub(epoch) > 100*time.Second {
			break
		}
		counts[index]++
	}

	require.InDeltaSlice(t, []int{30_000, 0, 10_000}, counts, 500)
	require.Zero(t, counts[1])
}

func TestAFailedCallCountsAsAFailureAndAsADelay(t *testing.T) {
	tally := newTally()
	tally.record("write", epoch, context.Canceled)

	first := tally.take()
	require.Equal(t, map[string]int{"write: context canceled": 1}, first.Failures)
	require.Equal(t, 1, first.Delays["write"].Count)
	require.Empty(t, tally.take().Failures)
}

func TestAdditionalEventsDoNotHideAMissingOne(t *testing.T) {
	require.Equal(t, 0, countMissing([]int64{7, 5}, []int64{5, 6, 6, 7}))
	require.Equal(t, 1, countMissing([]int64{7, 5}, []int64{5, 6, 6, 8}))
}

func TestACacheNoticesWrongEvents(t *testing.T) {
	updates := func(revisions ...int64) *pb.WatchResponse {
		response := &pb.WatchResponse{}
		for _, revision := range revisions {
			pair := &mvccpb.KeyValue{ModRevision: revision, Value: make([]byte, 8)}
			response.Events = append(response.Events, &mvccpb.Event{Kv: pair, PrevKv: pair})
		}
		return response
	}
	wrongEvents := func(responses ...*pb.WatchResponse) int {
		c := &cache{resource: &resource{tally: newTally()}}
		for _, response := range responses {
			require.NoError(t, c.receive(response))
		}
		return c.resource.tally.take().WrongEvents
	}

	header := &pb.ResponseHeader{Revision: 9}
	require.Zero(t, wrongEvents(&pb.WatchResponse{Header: header, Created: true}, updates(2, 4)))
	require.Equal(t, 1, wrongEvents(&pb.WatchResponse{Header: header}, updates(9)), "late")
	require.Equal(t, 1, wrongEvents(updates(4, 2)), "out of order")
	require.Equal(t, 2, wrongEvents(updates(2, 2), updates(2)), "duplicated")

	incomplete := updates(2)
	incomplete.Events[0].PrevKv = nil
	require.Equal(t, 1, wrongEvents(incomplete), "no previous value")
}
