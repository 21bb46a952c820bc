// The outcome of a call, and the evidence that a failed one was in flight at a stopping member.

package main

import (
	"regexp"
	"time"
)

type period struct{ began, ended time.Time }

func since(began time.Time) period { return period{began, time.Now()} }

func (p period) duration() time.Duration { return p.ended.Sub(p.began) }

func (p period) overlaps(other period) bool {
	return p.began.Before(other.ended) && other.began.Before(p.ended)
}

// A shutdown lasts from a member's SIGTERM to its exit.
type shutdown struct {
	address string
	period
}

// A stopping member has this long to tell its clients, which then send it no more requests.
const noticeTime = time.Second

type outcome struct {
	period
	// That of the member which got the last request. It is empty if the request was not sent, or if
	// another process has chosen the member.
	address string
	err     error
}

// The errors of a request whose server is stopping, or has closed the connection.
var closedByServer = regexp.MustCompile(`etcdserver: server stopped|` +
	`code = Unavailable desc = .*(error reading from server|transport is closing|is draining)`)

// wasInFlightAt returns whether a shutdown explains a failure. The time alone is no evidence: a
// call that another member drops during the leader change is the store's fault.
func (o outcome) wasInFlightAt(s shutdown) bool {
	if !o.overlaps(s.period) || o.began.Sub(s.began) > noticeTime {
		return false
	}
	// An API server does not name the member, but passes on the error of its connection.
	if o.address != "" && o.address != s.address {
		return false
	}
	return closedByServer.MatchString(o.err.Error())
}
