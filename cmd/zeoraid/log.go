package main

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"io"
	"math"
	"strings"
	"time"

	"github.com/zeoraid/raidstorage/archive"
	"github.com/zeoraid/raidstorage/internal/server/reports/txnlog"
	"github.com/zeoraid/raidstorage/internal/server/reports/unlinked"
	"github.com/zeoraid/raidstorage/internal/server/restoring/location"
	"github.com/zeoraid/raidstorage/internal/text/pointintime"
	"github.com/zeoraid/raidstorage/storage"
)

// logQuery is what the log command was asked for.
type logQuery struct {
	source         location.Location
	filter         txnlog.Filter
	since, until   location.Moment // zero if not given
	unlinked, json bool
}

func (e env) log(ctx context.Context, args []string) int {
	set := e.newFlagSet("zeoraid log", "SOURCE [TID]", "Lists transactions, oldest first, with their id, local time, user, number of records and\n"+
		"description. Zope puts the path of the request in the description. SOURCE is one of:\n\n"+locationHelp+"\n"+
		configHelp+variableHelp+"TID selects one transaction. To see what it deleted, run:\n\n"+
		"  zeoraid log SOURCE -unlinked TID\n\n"+
		"Exit status: 0 success, even if nothing matches, 3 failure.")
	q := logQuery{since: location.Moment{Before: true}}
	source := e.newSourceFlags(set, locationFlags(set))
	source.isOperand = func(arg string) bool {
		_, err := parseFullTID(arg)
		return err == nil
	}
	var tid string
	set.Func("since", "list the transactions from `TIME` on, such as\n"+pointintime.Syntax, e.momentFlag(&q.since))
	set.Func("until", "list the transactions up to `TIME`", func(text string) (err error) {
		q.until.TID, err = pointintime.Parse(text, e.now())
		q.until.Named = namesTID(text, q.until.TID)
		return err
	})
	set.StringVar(&q.filter.User, "user", "", "list the transactions of `USER`; the path of a Zope user folder may be left out")
	set.StringVar(&q.filter.Grep, "grep", "", "list the transactions whose description contains `TEXT`, ignoring case")
	set.BoolFunc("unlinked", "show the references that the one selected transaction removed, with oids and classes", func(text string) error {
		if q.unlinked = text != "false"; q.unlinked && text != "true" {
			tid = text // -unlinked=TID
		}
		return nil
	})
	set.BoolVar(&q.json, "json", false, "print one JSON object per line")
	rest, status, ok := source.parse(args, 1, 2)
	if !ok {
		return status
	}
	if len(rest) == 2 {
		if _, err := parseFullTID(rest[0]); err == nil { // log -unlinked TID SOURCE
			rest[0], rest[1] = rest[1], rest[0]
		}
		tid = rest[1]
	}
	var err error
	if tid != "" {
		q.since.TID, err = parseFullTID(tid)
		q.until = location.Moment{TID: q.since.TID, Named: true}
	}
	q.filter.Since, q.filter.Until = q.since.TID, cmp.Or(q.until.TID, storage.MaxTID)
	if err == nil && q.filter.Since > q.filter.Until {
		err = errors.New("-since is later than -until")
	}
	if err != nil {
		return usageError(set, "%v", err)
	}
	if q.source, ok = source.locate(ctx, rest[0]); !ok {
		return exitUnknown
	}
	out := bufio.NewWriter(e.stdout)
	if err := errors.Join(e.printLog(ctx, out, q), out.Flush()); err != nil {
		e.printFailure(set.Name(), q.json, err, sourceHint(err, q.source))
		return exitUnknown
	}
	return exitClean
}

// parseFullTID parses a tid as commands print it. A shorter number could be a port or a time.
func parseFullTID(text string) (storage.TID, error) {
	digits := strings.TrimPrefix(text, "0x")
	if tid, err := storage.ParseTID(digits); err == nil && tid != 0 && len(digits) >= 15 {
		return tid, nil
	}
	return 0, errors.New("TID must be a transaction id of 16 hex digits, as in the first column of the list")
}

func (e env) printLog(ctx context.Context, out *bufio.Writer, q logQuery) error {
	// In an archive, the end of the range selects the timeline.
	target := archive.Target{FullHistory: true}
	if q.filter.Until <= storage.TIDFromTime(e.now()) {
		target.At = q.filter.Until
	}
	s, err := q.source.Read(ctx, target)
	if err != nil {
		return err
	}
	defer s.Close()
	var warning string
	for _, m := range []location.Moment{q.until, q.since} {
		text, err := q.source.CheckReach(ctx, s, m)
		if err != nil {
			return err
		}
		warning = cmp.Or(warning, text)
	}
	e.warn("zeoraid log", warning)
	if q.unlinked {
		return printUnlinked(ctx, out, s, q)
	}
	found := false
	for batch, err := range txnlog.Search(ctx, s, q.filter) {
		if err != nil {
			return err
		}
		for _, entry := range batch.Entries {
			found = true
			printLogEntry(out, entry, q.json)
		}
		if out.Flush() != nil { // the reader has gone
			return nil
		}
	}
	if !found {
		since := ""
		if q.filter.Since != 0 {
			since = " since " + describeTID(q.filter.Since)
		}
		printLine(e.stderr, "zeoraid log: no transaction matches%s", since)
	}
	return nil
}

type jsonLogEntry struct {
	Type        string    `json:"type"`
	TID         string    `json:"tid"`
	Time        time.Time `json:"time"`
	User        string    `json:"user"`
	Description string    `json:"description"`
	Records     int       `json:"records"`
	Packed      bool      `json:"packed,omitempty"`
}

func printLogEntry(out io.Writer, t txnlog.Entry, json bool) {
	if json {
		writeJSON(out, jsonLogEntry{"transaction", t.TID.String(), t.TID.Time(), t.User, t.Description, t.Records, t.Packed})
		return
	}
	printLine(out, "%v  %s  %-16s  %-11s  %s", t.TID, pointintime.Format(t.TID, time.Local), cmp.Or(strings.TrimSpace(t.User), "-"),
		plural(int64(t.Records), "record", "records"), cmp.Or(t.Description, "-"))
}

type jsonUnlinked struct {
	Type      string `json:"type"`
	TID       string `json:"tid"`
	OID       string `json:"oid"`
	Class     string `json:"class"`
	From      string `json:"from"`
	FromClass string `json:"from_class"`
}

func printUnlinked(ctx context.Context, out io.Writer, s storage.Storage, q logQuery) error {
	entry, err := txnlog.One(ctx, s, q.filter)
	if err != nil {
		return err
	}
	links, err := unlinked.Links(ctx, s, entry.TID, math.MaxInt)
	if errors.Is(err, unlinked.ErrPacked) {
		return location.Refuse("use an archive, or the Data.fs.old that the pack left, as SOURCE", "%v", err)
	}
	if err != nil {
		return err
	}
	printLogEntry(out, entry, q.json)
	for _, l := range links {
		if q.json {
			writeJSON(out, jsonUnlinked{"unlinked", entry.TID.String(), l.OID.String(), l.Class, l.From.String(), l.FromClass})
		} else {
			printLine(out, "  unlinked %v %s from %v %s", l.OID, cmp.Or(l.Class, "(unknown)"), l.From, cmp.Or(l.FromClass, "(unknown)"))
		}
	}
	if len(links) == 0 && !q.json {
		printLine(out, "  no reference was removed")
	}
	return nil
}
