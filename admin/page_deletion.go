package admin

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/url"

	"github.com/zeoraid/raidstorage/internal/inspect/txnsearch"
	"github.com/zeoraid/raidstorage/internal/server/reports/unlinked"
	"github.com/zeoraid/raidstorage/internal/text/plaintext"
	"github.com/zeoraid/raidstorage/storage"
)

// deletionView shows what one transaction has deleted.
type deletionView struct {
	*unlinked.Deletion
	Transaction
	server string // as the commands take it
}

// Undelete returns the command that brings an object back.
func (v deletionView) Undelete(oid storage.OID) string {
	if v.Zope {
		return fmt.Sprintf("zeoraid-undelete -config zope.conf -tid %v -oid %v", v.TID, oid)
	}
	return fmt.Sprintf("zeoraid undelete %s -oid %v -before %v", v.server, oid, v.TID)
}

// List returns the command that lists all unlinked objects.
func (v deletionView) List() string {
	return fmt.Sprintf("zeoraid log %s -unlinked %v", v.server, v.TID)
}

// Deletions returns the URL of the view of what a transaction has deleted.
func (v consoleView) Deletions(tid TID) string {
	return v.Link(v.Name, v.Mirror) + "&" + url.Values{"tid": {tid.String()}}.Encode()
}

// deletionTimeout is shorter than forwardResponseTimeout.
const deletionTimeout = searchTimeout + measureTimeout

func (s *Server) describeDeletion(ctx context.Context, mirror, text string) (*deletionView, *Failure) {
	tid, err := storage.ParseTID(text)
	if err != nil {
		return nil, &Failure{Kind: KindInvalid, Text: err.Error()}
	}
	v := &deletionView{Transaction: Transaction{TID: TID(tid)}, server: plaintext.Typed(cmp.Or(s.cfg.ZEOAddress, "HOST:PORT"))}
	if mirror != "1" {
		v.server += " -storage " + plaintext.Typed(mirror)
	}
	ctx, cancel := context.WithTimeout(ctx, deletionTimeout)
	defer cancel()
	select {
	case s.deletionSlot <- struct{}{}:
		defer func() { <-s.deletionSlot }()
	case <-ctx.Done():
		return nil, &Failure{Kind: KindBusy, Text: "other transactions are being examined", Hint: "reload the page"}
	}
	m := s.entry(mirror).mirror
	found, _, err := txnsearch.Latest(ctx, m, txnsearch.Filter{Since: tid, Until: tid}, 1)
	if err == nil && len(found) == 0 {
		return nil, &Failure{Kind: KindInvalid, Text: fmt.Sprintf("there is no transaction %v", tid)}
	}
	if err == nil {
		v.Time, v.User, v.Description = tid.Time(), found[0].User, found[0].Description
		v.Deletion, err = unlinked.Describe(ctx, m, tid)
	}
	switch {
	case errors.Is(err, unlinked.ErrPacked):
		return nil, &Failure{
			Kind: KindInvalid,
			Text: err.Error(),
			Hint: fmt.Sprintf("if there is a backup, run zeoraid log ARCHIVE -unlinked %v", tid),
		}
	case errors.Is(err, unlinked.ErrTooLarge), errors.Is(err, context.DeadlineExceeded):
		return nil, &Failure{
			Kind: KindBusy,
			Text: fmt.Sprintf("transaction %v is too large or too slow to examine here", tid),
			Hint: "run " + v.List(),
		}
	case err != nil:
		return nil, failureOf(err)
	}
	return v, nil
}
