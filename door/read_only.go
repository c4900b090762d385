package door

// The proxy takes all clients to one server, and does not know which of them will write. It therefore prefers a
// server that accepts writers, as ZEO's client does.

import (
	"context"
	"errors"
	"os"
	"sync"
	"time"

	"github.com/zeoraid/raidstorage/internal/zeo/zeowire"
)

// refusesWriters reports whether all storages of a server are read-only. A server that does not tell, for
// example because it is full, counts as writable. It returns an error only if the server is silent.
func (d *proxy) refusesWriters(ctx context.Context, server string) (bool, error) {
	names, err := d.storageNames(ctx, server)
	if err != nil {
		return false, onlySilence(err)
	}
	type answer struct {
		readOnly bool
		err      error
	}
	answers := make(chan answer, len(names))
	var asking sync.WaitGroup
	defer asking.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	for _, name := range names {
		asking.Go(func() {
			readOnly, err := d.isReadOnly(ctx, server, name)
			answers <- answer{readOnly, onlySilence(err)}
		})
	}
	readOnly := false
	for range names { // a suspended storage is silent, and must not hold up the others
		switch a := <-answers; {
		case a.err != nil:
			err = a.err
		case a.readOnly:
			readOnly = true
		default:
			return false, nil
		}
	}
	if readOnly {
		return true, nil
	}
	return false, err
}

// checkWritable returns an error if a server is read-only or silent.
func (d *proxy) checkWritable(ctx context.Context, server string) error {
	readOnly, err := d.refusesWriters(ctx, server)
	if readOnly {
		return errReadOnly
	}
	return err
}

// onlySilence returns err if it is a timeout, and otherwise nil.
func onlySilence(err error) error {
	if errors.Is(err, os.ErrDeadlineExceeded) || errors.Is(err, errNoHandshake) {
		return err
	}
	return nil
}

// isReadOnly reports whether a storage refuses all writers. It asks the server where that is possible, because the
// proxy's own certificate may be read-only while those of its clients are not.
func (d *proxy) isReadOnly(ctx context.Context, server, name string) (bool, error) {
	l, err := d.register(ctx, server, name, asReader, time.Now().Add(responseTimeout))
	if err != nil {
		return false, err
	}
	defer l.close()
	info, err := l.call(zeowire.GetInfo)
	if err != nil {
		return false, err
	}
	if _, offered := info.Get(zeowire.RefusesWriters); !offered {
		return d.tryAsWriter(ctx, server, name)
	}
	reply, err := l.call(zeowire.RefusesWriters)
	readOnly, _ := reply.Bool()
	return readOnly, err
}

// tryAsWriter is isReadOnly for runzeo.
func (d *proxy) tryAsWriter(ctx context.Context, server, name string) (bool, error) {
	l, err := d.register(ctx, server, name, asWriter, time.Now().Add(responseTimeout))
	if err == nil {
		l.close()
	}
	refusal, ok := errors.AsType[*zeowire.Exception](err)
	if !ok || refusal.Class != zeowire.ClassReadOnly {
		return false, err
	}
	reasons, _ := refusal.Args.Items() // only the refusal of a certificate has one
	return len(reasons) == 0, nil
}
