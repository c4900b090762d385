package main

import (
	"context"
	"errors"
	"flag"
	"slices"

	"github.com/zeoraid/raidstorage/admin"
	"github.com/zeoraid/raidstorage/archive"
	"github.com/zeoraid/raidstorage/internal/replica/compare"
	"github.com/zeoraid/raidstorage/internal/server/reports/usage"
	"github.com/zeoraid/raidstorage/internal/server/restoring/location"
	"github.com/zeoraid/raidstorage/storage"
)

// usageQuery is what the usage command was asked for.
type usageQuery struct {
	adminFlags
	request admin.Request
	since   location.Moment
	last    bool
	top     int
	mirrors []admin.Mirror // of the server, if there is no SOURCE
}

func (e env) usage(ctx context.Context, args []string) int {
	set := e.newFlagSet("zeoraid usage", "[SOURCE]", "Shows what occupies the space of a database: live data, old revisions, garbage and blobs by\n"+
		"class; growth by day, user and path; the largest transactions and objects; and what a pack\n"+
		"would free. It also lists the files beside the database that can still hold deleted data.\n"+
		"With -oid, it shows the path from the root to an object instead.\n"+
		"Without SOURCE, the server scans its mirror while commits continue. SOURCE is one of:\n\n"+locationHelp+"\n"+
		"Exit status: 0 success, 2 the server has refused or failed, 3 any other failure.")
	q := usageQuery{adminFlags: adminFlags{env: e}}
	r := &q.request
	q.register(set)
	source := locationFlags(set)
	set.IntVar(&r.Days, "days", 0, "also estimate a pack that keeps the history of this many days")
	set.Func("since", "count growth only from `TIME` on, such as 2026-03-31 or \"7 days ago\"", e.momentFlag(&q.since))
	set.BoolVar(&r.NoBlobs, "no-blobs", false, "do not measure blobs; those on another host or in an archive must be read for it")
	set.Func("oid", "show the path to the object `OID`, in hex or as the path of its blob file; it need not exist", func(text string) error {
		oid, err := parseOID(text)
		r.OID = oid.String()
		return err
	})
	set.Func("rate", "limit reading to `MIB` per second, or give a unit, as in 500KB;\nby default 50 on a mirror, and no limit for a SOURCE", rateFlag(&r.BytesPerSecond, 1<<20))
	set.IntVar(&q.top, "top", 10, "show up to `N` rows of each table; a scan keeps 100 classes, and the 20 largest objects,\ntransactions, users and paths")
	set.BoolVar(&q.last, "last", false, "show the result of the server's last scan")
	set.BoolVar(&r.Cancel, "cancel", false, "cancel the server's scan")
	set.BoolVar(&q.quiet, "quiet", false, "show no progress")
	rest, status, ok := e.parseMixed(set, args, 0, 1)
	if !ok {
		return status
	}
	source.TLS = q.ssl
	r.Since, q.since.Before = admin.TID(q.since.TID), true
	err := q.check(set, len(rest) > 0)
	var at location.Location
	if err == nil && len(rest) > 0 {
		at, err = location.Parse(rest[0], *source)
	}
	switch {
	case err != nil:
		return usageError(set, "%v", err)
	case len(rest) == 0:
		return e.usageOfMirror(ctx, &q)
	}
	result, err := e.usageOfSource(ctx, &q, at)
	if err != nil {
		e.printFailure(set.Name(), q.json, err, sourceHint(err, at))
		return exitUnknown
	}
	e.printUsageResult(&q, result, sourceCommand(at), oldDataOfSource(ctx, at))
	return exitClean
}

// check returns an error for flags that would have no effect.
func (q *usageQuery) check(set *flag.FlagSet, hasSource bool) (err error) {
	r := q.request
	scanOnly := []string{"days", "since", "no-blobs"}
	set.Visit(func(f *flag.Flag) {
		is := func(names ...string) bool { return slices.Contains(names, f.Name) }
		switch {
		case hasSource && is("admin", "config", "mirror", "token-file", "timeout", "last", "cancel"):
			err = errors.New("-" + f.Name + " cannot be combined with a SOURCE")
		case !hasSource && is("blob-dir", "storage", "key-file", "run"):
			err = errors.New("-" + f.Name + " requires a SOURCE")
		case r.OID != "" && is(scanOnly...):
			err = errors.New("-" + f.Name + " cannot be combined with -oid")
		case (q.last || r.Cancel) && (is(scanOnly...) || is("oid", "rate")):
			err = errors.New("-" + f.Name + " cannot be combined with -last or -cancel")
		}
	})
	switch {
	case q.last && r.Cancel:
		return errors.New("-last and -cancel cannot be combined")
	case q.top < 1:
		return errors.New("-top must be at least 1")
	case r.Days < 0 || r.Days > 36500:
		return errors.New("-days must be 0 to 36500")
	}
	return err
}

// usageOfMirror lets the server answer q, and returns the exit status.
func (e env) usageOfMirror(ctx context.Context, q *usageQuery) int {
	client := q.client()
	st, err := client.Status(ctx)
	if err != nil {
		return e.reportUnknown(&q.adminFlags, "usage", err)
	}
	m, err := q.selectMirror(st)
	if err != nil {
		return e.reportUnknown(&q.adminFlags, "usage", err)
	}
	q.mirrors = st.Mirrors
	end, err := e.requestUsage(q.withTarget(ctx), q, m.Name)
	switch {
	case err != nil:
		return e.reportUnknown(&q.adminFlags, "usage", err)
	case end.Usage != nil || end.Path != nil:
		e.printUsageResult(q, end, "", oldData{m.OldData, st.Time})
	case q.json:
		e.printMessage(&q.adminFlags, *end)
	default:
		e.printResult(&q.adminFlags, admin.OpUsage, end)
	}
	if end.Failure != nil {
		return exitFindings
	}
	return exitClean
}

func (e env) requestUsage(ctx context.Context, q *usageQuery, mirror string) (*admin.Message, error) {
	client := q.client()
	if q.last {
		state, err := client.Usage(ctx, mirror)
		switch {
		case err != nil:
			return nil, err
		case state.Last == nil:
			return nil, errors.New("no scan has completed since the server started")
		}
		return &admin.Message{Usage: state.Last}, nil
	}
	op, joined := admin.OpUsage, false
	if q.request.OID != "" {
		op = admin.OpPath
	}
	p := e.newProgress("usage", q.quiet || q.json)
	defer p.clear()
	end, err := client.Do(ctx, mirror, op, q.request, func(m admin.Message) {
		joined = joined || m.Joined
		p.message(m)
	})
	if err != nil && ctx.Err() != nil && !joined && op == admin.OpUsage {
		if _, err := client.Do(context.WithoutCancel(ctx), mirror, op, admin.Request{Cancel: true}, nil); err != nil {
			return nil, errors.New("interrupted; the scan continues on the server: " + err.Error())
		}
		return nil, errors.New("interrupted; the scan was canceled")
	}
	return end, err
}

// usageOfSource answers q from a file, a ZEO server or an archive.
func (e env) usageOfSource(ctx context.Context, q *usageQuery, at location.Location) (result *admin.Message, err error) {
	s, err := at.Read(ctx, archive.Target{})
	if err != nil {
		return nil, err
	}
	defer s.Close()
	warning, err := at.CheckReach(ctx, s, q.since)
	if err != nil {
		return nil, err
	}
	e.warn("zeoraid usage", warning)
	horizon := func() (storage.TID, error) {
		if at.Kind != location.Server { // a pack does not change a file that is open, or an archive
			return 0, nil
		}
		return compare.PackHorizon(ctx, s)
	}
	before, err := horizon()
	if err != nil {
		return nil, err
	}
	r, p := q.request, e.newProgress("usage", q.quiet || q.json)
	defer p.clear()
	opts := usage.Options{
		Days: r.Days, Since: storage.TID(r.Since), NoBlobs: r.NoBlobs, Clock: e.now, BytesPerSecond: r.BytesPerSecond,
		Progress: func(now usage.Progress) { p.show(func() string { return "usage: " + now.String() }) },
	}
	result = new(admin.Message)
	if oid, invalid := storage.ParseOID(r.OID); invalid == nil {
		result.Path, err = usage.FindPath(ctx, s, oid, opts)
	} else {
		result.Usage, err = usage.Scan(ctx, s, opts)
	}
	if err != nil {
		return nil, err
	}
	after, err := horizon()
	if err == nil && after != before {
		err = location.Refuse("run the command again", "%v was packed during the scan", at)
	}
	return result, err
}
