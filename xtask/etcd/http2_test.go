// h2spec, the conformance suite for HTTP/2 and HPACK, against the client port of a node.
package etcdclients

import (
	"fmt"
	"net/netip"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/summerwind/h2spec/config"
	"github.com/summerwind/h2spec/generic"
	"github.com/summerwind/h2spec/hpack"
	"github.com/summerwind/h2spec/http2"
	"github.com/summerwind/h2spec/spec"
)

// h2spec follows RFC 7540. These cases ask for more than its successor, RFC 9113.
var notDemanded = map[string]string{
	"http2/3.5/2":   "the port also serves HTTP/1.1, so a wrong preface gets status 400 before it is closed",
	"http2/5.3.1/1": "stream priorities are deprecated",
	"http2/5.3.1/2": "stream priorities are deprecated",
}

func TestHTTP2ConformsToItsSpecification(t *testing.T) {
	address := netip.MustParseAddrPort(startCluster(t, 1)[0].address)
	settings := &config.Config{
		Host: address.Addr().String(),
		Port: int(address.Port()),
		// It responds to GET and to POST with some content.
		Path:         "/version",
		Timeout:      10 * time.Second,
		MaxHeaderLen: 4000,
		Strict:       true,
	}
	passed := 0
	var run func(*spec.TestGroup)
	run = func(group *spec.TestGroup) {
		for i, test := range append(group.Tests, group.StrictTests...) {
			id := fmt.Sprintf("%s/%d", group.ID(), i+1)
			if why, found := notDemanded[id]; found {
				t.Logf("%s is not run: %s", id, why)
				continue
			}
			connection := must(spec.Dial(settings))
			if err := test.Run(settings, connection); err == spec.ErrSkipped {
				t.Logf("%s does not apply: %s", id, test.Desc)
			} else if assert.NoError(t, err, "%s: %s", id, test.Desc) {
				passed++
			}
			connection.Close()
		}
		for _, inner := range group.Groups {
			run(inner)
		}
	}
	for _, suite := range []*spec.TestGroup{generic.Spec(), http2.Spec(), hpack.Spec()} {
		run(suite)
	}
	t.Logf("%d cases passed", passed)
	assert.Greater(t, passed, 140)
}
