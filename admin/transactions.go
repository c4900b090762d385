package admin

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"time"

	"github.com/zeoraid/raidstorage/internal/inspect/txnsearch"
	"github.com/zeoraid/raidstorage/internal/replica/packtime"
	"github.com/zeoraid/raidstorage/internal/text/pointintime"
	"github.com/zeoraid/raidstorage/storage"
)

// Transactions is the response to GET /mirrors/NAME/transactions. The query parameters user, grep,
// since and until are the flags of zeoraid log, in the server's time zone unless zone names another, such as
// Europe/Berlin. limit is 50, and at most 500.
type Transactions struct {
	Transactions []Transaction `json:"transactions"` // newest first
	// Next is the until with which the search continues, or 0 if it is complete. A request searches
	// for 3 s, so Next can be set although fewer than limit transactions were found.
	Next TID `json:"next,omitempty"`
	// Warning is set if since or until is unreliable, because transactions are dated in the future.
	Warning string `json:"warning,omitempty"`
}

// Transaction describes a committed transaction. User and Description are truncated to 1,000 bytes.
type Transaction struct {
	TID         TID       `json:"tid"`
	Time        time.Time `json:"time"`
	User        string    `json:"user"`
	Description string    `json:"description"`
	// Records and Bytes, the size of their data without blobs, are 0 if there was no time to read them.
	Records int64 `json:"records"`
	Bytes   int64 `json:"bytes"`
	Packed  bool  `json:"packed,omitempty"`
}

const (
	defaultTransactions = 50
	maxTransactions     = 500
	// Together these are shorter than forwardResponseTimeout.
	searchTimeout, measureTimeout = 3 * time.Second, time.Second
)

func (s *Server) listTransactions(r *http.Request) (any, *Failure) {
	return s.searchTransactions(r.Context(), r.PathValue("mirror"), r.URL.Query())
}

func (s *Server) searchTransactions(parent context.Context, mirror string, query url.Values) (*Transactions, *Failure) {
	m := s.entry(mirror).mirror
	if m == nil {
		return nil, &Failure{Kind: KindInvalid, Text: s.noMirror(mirror)}
	}
	limit, f := limitOf(query, defaultTransactions, maxTransactions)
	if f != nil {
		return nil, f
	}
	filter := txnsearch.Filter{Until: storage.MaxTID, User: query.Get("user"), Grep: query.Get("grep")}
	for name, bound := range map[string]*storage.TID{"since": &filter.Since, "until": &filter.Until} {
		if text := query.Get(name); text != "" {
			var err error
			if *bound, err = parseInZone(text, query.Get("zone"), s.cfg.Clock()); err != nil {
				return nil, &Failure{Kind: KindInvalid, Text: fmt.Sprintf("invalid %s: %v", name, err)}
			}
		}
	}
	if filter.Since > filter.Until {
		return nil, &Failure{Kind: KindInvalid, Text: "since is later than until"}
	}
	ctx, cancel := context.WithTimeout(parent, searchTimeout)
	defer cancel()
	found, next, err := txnsearch.Latest(ctx, m, filter, limit)
	if errors.Is(err, context.DeadlineExceeded) {
		return nil, &Failure{
			Kind: KindBusy,
			Text: fmt.Sprintf("the backends did not return the transactions within %v", searchTimeout),
			Hint: "retry, or use zeoraid log",
		}
	}
	if err != nil {
		return nil, failureOf(err)
	}
	list := &Transactions{Transactions: []Transaction{}, Next: TID(next)}
	list.Warning = packtime.TimeWarning(cmp.Or(filter.Since, filter.Until), m.Status().LastTID, s.cfg.Clock())
	ctx, cancel = context.WithTimeout(parent, measureTimeout)
	defer cancel()
	for _, t := range found {
		records, bytes := txnsearch.Measure(ctx, m, t.TID)
		list.Transactions = append(list.Transactions, Transaction{TID(t.TID), t.TID.Time().UTC(), t.User, t.Description, records, bytes, t.Packed})
	}
	return list, nil
}

// parseInZone parses a time in the named zone, or in that of now if the name is empty.
func parseInZone(text, name string, now time.Time) (storage.TID, error) {
	if name == "" {
		return pointintime.Parse(text, now)
	}
	if zone, err := time.LoadLocation(name); err == nil {
		return pointintime.Parse(text, now.In(zone))
	}
	// A browser may know more zones than the server. That matters only for a time that depends on the zone.
	tid, err := pointintime.Parse(text, now.UTC())
	if other, _ := pointintime.Parse(text, now.In(time.FixedZone("", 3600))); err == nil && other != tid {
		return 0, fmt.Errorf("the server does not know the time zone %.40q; give a time with an offset, such as 10:42+02:00", name)
	}
	return tid, err
}
