package subtree

import (
	"context"
	"errors"
	"sync"

	"github.com/zeoraid/raidstorage/internal/call/answer"
	"github.com/zeoraid/raidstorage/storage"
)

// load is LoadBefore, but returns a zero revision for an object that does not exist.
func load(ctx context.Context, s storage.Storage, oid storage.OID, before storage.TID) (storage.Revision, error) {
	rev, err := s.LoadBefore(ctx, oid, before)
	if answer.IsNotFound(err) {
		return storage.Revision{}, nil
	}
	return rev, err
}

// loadAll loads objects concurrently. A server receives the requests together, which costs both
// sides much less than a message for each.
func loadAll(ctx context.Context, s storage.Storage, oids []storage.OID, before storage.TID) []object {
	loads := make([]pendingLoad, len(oids))
	done := make(chan struct{}, len(oids))
	senders := map[storage.LoadSender]bool{}
	starter, unsupported := storage.Can[storage.LoadStarter](s)
	var blocking sync.WaitGroup
	defer blocking.Wait()
	for i, oid := range oids {
		l := &loads[i]
		l.oid, l.done = oid, done
		var sender storage.LoadSender
		begun := false
		if unsupported == nil {
			sender, begun = starter.StartLoad(oid, before, l)
		}
		if !begun {
			blocking.Go(func() { l.Loaded(s.LoadBefore(ctx, oid, before)) })
		} else if sender != nil {
			senders[sender] = true
		}
	}
	for sender := range senders {
		sender.SendLoads()
	}
	for range oids {
		select {
		case <-done:
		case <-ctx.Done(): // a started load has no context
			return failed(oids, ctx.Err())
		}
	}
	objects := make([]object, len(oids))
	for i := range loads {
		objects[i] = loads[i].object
	}
	return objects
}

// failed returns objects whose loads have all failed with err.
func failed(oids []storage.OID, err error) []object {
	objects := make([]object, len(oids))
	for i, oid := range oids {
		objects[i] = object{oid: oid, err: err}
	}
	return objects
}

// pendingLoad receives one object of loadAll. It implements [storage.LoadAnswer].
type pendingLoad struct {
	object
	done chan<- struct{} // has space for all loads of the batch
}

func (l *pendingLoad) Loaded(rev storage.Revision, err error) {
	if missing, ok := errors.AsType[*storage.NotFoundError](err); ok && answer.IsNotFound(err) {
		l.later = missing.Later
	} else {
		l.Revision, l.err = rev, err
	}
	l.done <- struct{}{}
}

func (*pendingLoad) Flush() {}
