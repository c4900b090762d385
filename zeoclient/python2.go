package zeoclient

import (
	"context"
	"errors"

	"github.com/zeoraid/raidstorage/internal/base/opening"
	"github.com/zeoraid/raidstorage/internal/zeo/zeowire"
	"github.com/zeoraid/raidstorage/storage"
)

var errPython3Server = errors.New("the server runs on Python 3, and cannot hold a Python 2 database")

// Python2 serves the commands and mirrors of zeoraid, as a [storage.Python2Holder]. A client from [Open] connects as
// Python 3, and does not support that interface.
func (s *Storage) Python2() bool { return s.capabilities().asPython2 }

// connect returns a registered connection to one server. The reader calls adopt with the last tid
// from the reply to register; an error from adopt fails the connection.
//
// The handshake does not show a server's Python version, so a Python 2 database takes a second attempt.
// The server logs the first as "client refused".
func (o *Options) connect(ctx context.Context, address string, readOnly bool, events eventSink, adopt func(*conn, storage.TID) error) (*conn, error) {
	c, err := o.connectAs(ctx, opening.Args(o).Python == opening.Python2, address, readOnly, events, adopt)
	if !o.adaptsPython() {
		return c, err
	}
	refusal, refused := errors.AsType[*ServerError](err)
	switch {
	case refused && zeowire.RefusesPython3(refusal.State):
	case opening.Args(o).Python == opening.PreferPython3:
		return c, err
	case err == nil && c.info.holdsPython2: // the server admits both versions
		c.close(errors.New("replaced by a connection as Python 2"))
	case errors.Is(err, zeowire.ErrPython2):
	default:
		return c, err
	}
	return o.connectAs(ctx, true, address, readOnly, events, adopt)
}

func (o *Options) adaptsPython() bool {
	return opening.Args(o).Python == opening.AnyPython || opening.Args(o).Python == opening.PreferPython3
}

// checkPython returns an error if the server's first message comes from another Python than the client's.
func (c *conn) checkPython(first []byte) error {
	switch server, client := zeowire.FromPython2(c.encoding, first), c.encoding == zeowire.Pickle2; {
	case server && !client:
		return zeowire.ErrPython2
	case client && !server:
		return errPython3Server
	}
	return nil
}
