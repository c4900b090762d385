// Package txnsearch finds transactions by their time, user and description.
package txnsearch

import (
	"context"
	"slices"
	"strings"

	"github.com/zeoraid/raidstorage/internal/text/plaintext"
	"github.com/zeoraid/raidstorage/storage"
)

// Filter selects transactions. Both bounds are inclusive, and an empty text matches everything.
type Filter struct {
	Since, Until storage.TID
	// User is the whole user field or its last words. Zope writes the path of the user folder, a
	// space and the user's id.
	User string
	Grep string // part of the description, in any case
}

// Matches reports whether the user and the description of m match f, as they are stored or as they
// are displayed, so that any pasted text is found. It ignores the bounds.
func (f Filter) Matches(m storage.Meta) bool {
	return (f.User == "" || matches(m.User, f.User, func(user string) bool { return strings.HasSuffix(" "+user, " "+f.User) })) &&
		(f.Grep == "" || matches(m.Description, f.Grep, func(text string) bool {
			return strings.Contains(strings.ToLower(text), strings.ToLower(f.Grep))
		}))
}

// matches applies match to text, and to its displayed form if pattern has a space or an escape.
func matches(text []byte, pattern string, match func(string) bool) bool {
	return match(string(text)) || strings.ContainsAny(pattern, ` \`) && match(plaintext.Line(string(text)))
}

// Match describes a transaction that [Latest] has found.
type Match struct {
	TID               storage.TID
	User, Description string // at most 1,000 bytes each
	Packed            bool
}

const (
	maxText = 1000
	// firstWindow is about a second, as a difference of tids.
	firstWindow = 1 << 26
	// maxWindowTxns is the number of transactions after which a window is narrowed.
	maxWindowTxns = 4096
)

// Latest returns the last limit transactions of s that match f, newest first. If older ones may
// match, next is the Until with which to continue, and otherwise 0. That includes the case that
// ctx expires after part of the range was searched, which is not an error.
//
// A storage iterates only forwards, so Latest reads windows of time from the end of the range to
// its start, and adapts their length to the rate of transactions.
func Latest(ctx context.Context, s storage.Storage, f Filter, limit int) (found []Match, next storage.TID, err error) {
	last, err := s.LastTID(ctx)
	if err != nil {
		return nil, 0, err
	}
	first, start := max(f.Since, 1), min(f.Until, last)
	for until, width := start, storage.TID(firstWindow); until >= first; {
		from := until - min(width, until-first)
		w, err := readWindow(ctx, s, f, from, until, limit-len(found))
		switch {
		case err != nil && ctx.Err() != nil && until < start:
			return found, until, nil
		case err != nil:
			return nil, 0, err
		case w.stopped != 0:
			width = (until - w.stopped) / 2
			continue
		case w.read < maxWindowTxns/4:
			width = min(max(width, 1), until/4) * 4
		}
		slices.Reverse(w.matches)
		if found = append(found, w.matches...); len(found) == limit {
			return found, found[limit-1].TID - 1, nil
		}
		until = from - 1
	}
	return found, 0, nil
}

type window struct {
	matches []Match     // the last ones, oldest first
	read    int         // transactions
	stopped storage.TID // where reading stopped because the window has too many transactions
}

func readWindow(ctx context.Context, s storage.Storage, f Filter, from, until storage.TID, limit int) (w window, err error) {
	for txn, err := range s.Iterate(ctx, from, until) {
		if err != nil {
			return window{}, err
		}
		if txn.TID < from || txn.TID > until { // an old file can have tids out of order
			continue
		}
		if w.read++; w.read > maxWindowTxns && from < until {
			return window{stopped: txn.TID}, nil
		}
		if f.Matches(txn.Meta) {
			w.matches = append(w.matches, Match{txn.TID, prefix(txn.User), prefix(txn.Description), txn.Status == storage.StatusPacked})
			w.matches = w.matches[max(0, len(w.matches)-limit):]
		}
	}
	return w, ctx.Err()
}

func prefix(text []byte) string {
	const mark = "..."
	if len(text) > maxText {
		return string(text[:maxText-len(mark)]) + mark
	}
	return string(text)
}

// Measure returns the number of records of transaction tid and the size of their data, without
// blobs. Both are 0 if the transaction cannot be read before ctx is done.
func Measure(ctx context.Context, s storage.Storage, tid storage.TID) (records, bytes int64) {
	for txn, err := range s.Iterate(ctx, tid, tid) {
		if err != nil {
			return 0, 0
		}
		for r, err := range txn.Records {
			if err != nil || ctx.Err() != nil {
				return 0, 0
			}
			records, bytes = records+1, bytes+int64(len(r.Data))
		}
	}
	return records, bytes
}
