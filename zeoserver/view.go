package zeoserver

import (
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/zeoraid/raidstorage/internal/inspect/past"
	"github.com/zeoraid/raidstorage/internal/text/pointintime"
	"github.com/zeoraid/raidstorage/internal/zeo/zeowire"
	"github.com/zeoraid/raidstorage/storage"
)

// findStorage returns the storage that a client registers for: a configured one or, for NAME@TIME,
// a historical view of one. A configured name takes precedence.
func (c *conn) findStorage(name string, readOnly bool) (*servedStorage, error) {
	if st, err := c.findFollowed(name); st != nil || err != nil {
		return st, err
	}
	base := c.requested // a storage that was added since would not disconnect c when it is suspended
	if base != nil && base.name == name {
		return base, nil
	}
	at := strings.LastIndexByte(name, '@')
	if at < 0 || base == nil {
		return nil, c.refuse(zeowire.ClassValueError, c.unknownStorage(name))
	}
	st, err := c.openView(printable(name[:min(len(name), at+maxLabel)]), base, name[at+1:])
	if err != nil {
		return nil, c.refuse(zeowire.ClassValueError, err.Error())
	}
	if !readOnly {
		return nil, c.refuse(zeowire.ClassReadOnly, "storage "+st.name+" is a historical view; open it read-only")
	}
	return st, nil
}

// refuse logs why a client cannot register, and returns the exception for the client.
func (c *conn) refuse(class, reason string) error {
	c.logger().Warn("client refused", "reason", reason)
	return zeowire.NewException(class, zeowire.Text(reason))
}

// openView prepares a view for one connection. A view has no goroutine or subscription and ends
// with its connection, so the limits on connections also bound the views.
func (c *conn) openView(name string, base *servedStorage, when string) (*servedStorage, error) {
	cfg := &c.srv.cfg
	now := cfg.Clock()
	at, err := pointintime.Parse(when, now)
	if err != nil {
		return nil, fmt.Errorf("storage %s: %w", name, err)
	}
	ctx, cancel := context.WithTimeout(c.ctx, cfg.HandshakeTimeout)
	defer cancel()
	view, err := past.Open(ctx, name, base.storage, at, now)
	if err != nil {
		return nil, err
	}
	last, _ := view.LastTID(ctx) // never fails
	st := &servedStorage{
		name:      name,
		storage:   view,
		health:    base.health,
		publisher: newPublisher(0),
		commits:   commitQueue{clock: cfg.Clock},
		temp:      base.temp,
	}
	st.readAhead, st.life = base.readAhead, base.life
	queue := newInvalidationQueue(0)
	queue.reset(last)
	st.publisher.started(nil, last, queue)
	c.logger().Info("historical view opened", "storage", name, "tid", last.String(), "time", last.Time().Format(time.RFC3339Nano))
	return st, nil
}

// spansRewind reports whether a conflict must not be resolved because of a rewind (rule E5).
func (st *servedStorage) spansRewind(ctx context.Context, conflict *storage.ConflictError) (bool, error) {
	if m := past.MirrorOf(st.storage); m != nil {
		return m.SpansRewind(ctx, conflict)
	}
	return false, nil
}
