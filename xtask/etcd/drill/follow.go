// The loop of an informer: list, watch, and list again if the watch cannot resume.

package main

import (
	"context"
	"log"
	"time"
)

type source interface {
	// list returns the current revision.
	list(context.Context) (int64, error)
	// watch delivers events until the watch closes. It returns an error if a relist is needed.
	watch(context.Context, *subscriber) error
}

// follow returns after the first list. From then on, the subscriber must learn of every write.
func follow(t *trial, from source, s *subscriber) {
	var listed int64
	list := call(func(ctx context.Context) (err error) {
		listed, err = from.list(ctx)
		return err
	})

	t.waitFor("a watcher's first list", list)
	s.advance(listed)

	t.spawn(func() {
		for wait(t.ctx, pollInterval) {
			err := from.watch(t.ctx, s)
			if err == nil || t.ctx.Err() != nil {
				continue
			}

			log.Print("a watcher must relist: ", err)
			for list.withTimeout(t.ctx) != nil {
				if !wait(t.ctx, pollInterval) {
					return
				}
			}
			s.relist(listed, time.Now())
		}
	})
}
