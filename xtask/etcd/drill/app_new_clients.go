// Clients that connect for a single read, as scripts and starting pods do.
//
// A long-lived client backs off from a member that is down, and may return only when that member
// has long caught up. These meet it as soon as it accepts connections.

package main

import (
	"context"
	"time"
)

const newClientCount = 4

func setUpNewClients(t *trial) {
	record := t.newRecord("new clients")
	endpoints := t.each((*member).clientURL)
	// A login would fail while the client is created, outside of the call and its timeout.
	who := t.security.asRoot()

	for range newClientCount {
		t.every(400*time.Millisecond, record, func(ctx context.Context) error {
			client := newClient(t.ctx, endpoints, who)
			defer client.Close()

			_, err := client.Get(ctx, quietKey)
			return err
		})
	}
}
