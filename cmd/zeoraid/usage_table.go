package main

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/zeoraid/raidstorage/admin"
	"github.com/zeoraid/raidstorage/internal/inspect/siblings"
	"github.com/zeoraid/raidstorage/internal/server/reports/usage"
	"github.com/zeoraid/raidstorage/internal/server/restoring/location"
	"github.com/zeoraid/raidstorage/internal/text/cmdline"
	"github.com/zeoraid/raidstorage/internal/text/plaintext"
	"github.com/zeoraid/raidstorage/internal/text/pointintime"
	"github.com/zeoraid/raidstorage/internal/text/present"
	"github.com/zeoraid/raidstorage/storage"
)

// sourceCommand returns the usage command that reads the same source.
func sourceCommand(at location.Location) string {
	args := []string{at.Target}
	switch at.Kind {
	case location.File:
		args[0] = cmdline.Path(at.Target)
	case location.Archive:
		args = cmdline.ArchiveArgs(at.Target, at.KeyFile)
	}
	for _, f := range [][]string{{"-run", at.Run}, {"-storage", at.Storage}, {"-ssl-certificate", at.TLS.Certificate}, {"-ssl-key", at.TLS.Key}, {"-ssl-authenticate", at.TLS.Authenticate}} {
		if f[1] != "" {
			args = append(args, f...)
		}
	}
	return cmdline.Build(append([]string{"usage"}, args...)...)
}

// printUsageResult prints the report or the path in result. source is from [sourceCommand], or empty for
// a mirror.
func (e env) printUsageResult(q *usageQuery, result *admin.Message, source string, old oldData) {
	switch {
	case q.json && result.Path != nil:
		e.printJSON(result.Path)
	case q.json:
		e.printJSON(struct {
			*admin.Usage
			OldData []admin.OldData `json:"old_data,omitempty"`
		}{result.Usage, old.places})
	case result.Path != nil:
		e.printPath(q, result.Path)
	default:
		r := result.Usage
		e.printUsageTotals(r)
		e.printOldData(old)
		e.printUsageClasses(r, q.top)
		e.printUsageGrowth(r, q.top)
		if refs := r.References; refs.Dangling+refs.Unresolved+refs.Unreadable > 0 || refs.Error != "" {
			fmt.Fprintln(e.stdout)
			e.printReferences(&refs, q.top, cmp.Or(source, q.target().Command("usage")))
		}
	}
}

// printSection prints a table after an empty line, unless it has no rows.
func (e env) printSection(t *table) {
	if len(t.rows) > 0 {
		fmt.Fprintln(e.stdout)
		t.print(e.stdout, terminalWidth(e.stdout))
	}
}

func number(title string) column { return column{title: title, right: true} }

func sizeOrDash(n int64) string {
	if n == 0 {
		return "-"
	}
	return plaintext.Size(n)
}

func datedTID(text string) string {
	tid, _ := storage.ParseTID(text) // the zero time shows that it is invalid
	return describeTID(tid)
}

const ignoresOtherDatabases = "this database refers to other databases, which were not read: they may use what counts as garbage here"

func (e env) printUsageTotals(r *admin.Usage) {
	if r.Transactions == 0 {
		printLine(e.stdout, "the database is empty")
		return
	}
	printLine(e.stdout, "%s with %s, through %s",
		plural(r.Transactions, "transaction", "transactions"), plural(r.Records, "record", "records"), datedTID(r.Through))
	t, sum := newTable(column{title: "CONTENTS"}, number("RECORDS"), number("SIZE"), number("BLOBS")), r.Total
	t.add("live objects", sum.Objects, sizeOrDash(sum.LiveBytes), sizeOrDash(sum.LiveBlobBytes))
	t.add("old revisions", sum.OldRevisions, sizeOrDash(sum.OldBytes), sizeOrDash(sum.OldBlobBytes))
	t.add("garbage", sum.GarbageObjects, sizeOrDash(sum.GarbageBytes), sizeOrDash(sum.GarbageBlobBytes))
	t.add("transaction metadata", "-", sizeOrDash(r.MetadataBytes), "-")
	t.add("total", r.Records, sizeOrDash(r.Bytes), sizeOrDash(sum.BlobBytes()))
	e.printSection(t)
	fmt.Fprintln(e.stdout)
	for _, p := range r.Packs {
		pack, blobs := "a pack that keeps no history", "" // a pack command would not act on a SOURCE
		if p.Days > 0 {
			pack = "a pack that keeps " + plural(int64(p.Days), "day", "days")
		}
		if p.Refused {
			pack += ", with -no-gc,"
		}
		if p.BlobBytes > 0 {
			blobs = " and " + plaintext.Size(p.BlobBytes) + " of blobs"
		}
		if p.Bytes+p.BlobBytes == 0 {
			printLine(e.stdout, "%s would free nothing%s", pack, siblings.Outcome{Kept: p.Kept, Advice: p.Advice}.DescribeKept())
		} else {
			printLine(e.stdout, "%s would free about %s (%d%%)%s%s", pack, plaintext.Size(p.Bytes), p.Bytes*100/max(1, r.Bytes), blobs, siblings.Outcome{Kept: p.Kept, Advice: p.Advice}.DescribeKept())
		}
	}
	if len(r.Packs) > 0 && !r.Packs[0].GC {
		printLine(e.stdout, "garbage counts as live, because %s",
			cmp.Or(r.Packs[0].Reason, "the root object is missing or a record cannot be parsed"))
	} else if r.IgnoresOtherDatabases {
		printLine(e.stdout, ignoresOtherDatabases)
	}
	if !r.BlobsMeasured {
		printLine(e.stdout, "blobs were not measured, because of -no-blobs or for lack of -blob-dir")
	}
	if r.MissingBlobs > 0 {
		printLine(e.stdout, "%s missing", plural(r.MissingBlobs, "blob file is", "blob files are"))
	}
}

func (e env) printUsageClasses(r *admin.Usage, top int) {
	t := newTable(column{title: "CLASS", cutStart: true}, number("TOTAL"), number("LIVE"), number("OLD"), number("GARBAGE"), number("BLOBS"), number("OBJECTS"))
	add := func(c usage.Class) {
		t.add(c.Class, sizeOrDash(c.TotalBytes()), sizeOrDash(c.LiveBytes), sizeOrDash(c.OldBytes), sizeOrDash(c.GarbageBytes), sizeOrDash(c.BlobBytes()), c.Objects)
	}
	other := usage.Class{Class: storage.PackClassOther}
	for i, c := range r.Classes {
		if i < top {
			add(c)
		} else {
			other.Add(c)
		}
	}
	if len(r.Classes) > top {
		add(other)
	}
	e.printSection(t)
	t = newTable(number("SIZE"), column{title: "OBJECT"}, column{title: "CLASS", cutStart: true}, column{title: "PATH FROM THE ROOT", cutStart: true})
	for _, o := range r.LargestObjects[:min(top, len(r.LargestObjects))] {
		if o.Garbage {
			o.Path = "(garbage)"
		}
		t.add(sizeOrDash(o.Bytes+o.BlobBytes), present.OID(o.OID), o.Class, o.Path)
	}
	e.printSection(t)
}

func (e env) printUsageGrowth(r *admin.Usage, top int) {
	if r.Since != "" {
		fmt.Fprintln(e.stdout)
		printLine(e.stdout, "growth since %s:", datedTID(r.Since))
	}
	if r.PackedThrough > r.Since { // equal lengths of hex digits
		fmt.Fprintln(e.stdout)
		printLine(e.stdout, "growth up to %s covers only what packs have kept", datedTID(r.PackedThrough))
	}
	growth := func(title string, list []usage.Growth) {
		t := newTable(number("GROWTH"), number("BLOBS"), number("TRANSACTIONS"), column{title: title, cutStart: true})
		for _, g := range list[:min(top, len(list))] {
			name := cmp.Or(g.Name, "(none)")
			if g.Approximate {
				name += " (at least)"
			}
			t.add(sizeOrDash(g.Bytes), sizeOrDash(g.BlobBytes), g.Transactions, name)
		}
		e.printSection(t)
	}
	growth("DAY (UTC)", r.Days[max(0, len(r.Days)-top):])
	growth("USER", r.Users)
	growth("PATH", r.Paths)
	t := newTable(number("SIZE"), number("RECORDS"), column{title: "TRANSACTION"}, column{title: "TIME", optional: true}, column{title: "DESCRIPTION", cutEnd: true})
	for _, txn := range r.LargestTransactions[:min(top, len(r.LargestTransactions))] {
		t.add(sizeOrDash(txn.Bytes+txn.BlobBytes), txn.Records, txn.TID, pointintime.Format(storage.TIDFromTime(txn.Time), time.Local), describeTxn(txn.User, txn.Description))
	}
	e.printSection(t)
}

// printReferences prints up to limit dangling references, and what kept others from being checked.
// command is the usage command for the same database.
func (e env) printReferences(r *admin.References, limit int, command string) {
	listed := r.Listed[:min(limit, len(r.Listed))]
	for _, d := range listed {
		printLine(e.stdout, "dangling reference: object %s (%s) refers to the missing object %s%s",
			present.OID(d.From), d.FromClass, present.OID(d.OID), inDatabase(d))
	}
	if more := r.Dangling - int64(len(listed)); more > 0 {
		printLine(e.stdout, "and %s", plural(more, "more dangling reference", "more dangling references"))
	}
	unresolved := r.ListedUnresolved[:min(limit, maxUnresolvedShown, len(r.ListedUnresolved))]
	for _, d := range unresolved {
		printLine(e.stdout, "object %s (%s) refers to object %s%s, which no other storage has: a dangling reference, unless that database is on another server",
			present.OID(d.From), d.FromClass, present.OID(d.OID), inDatabase(d))
	}
	if more := r.Unresolved - int64(len(unresolved)); more > 0 {
		printLine(e.stdout, "and %s", plural(more, "more such reference", "more such references"))
	}
	if r.Unreadable > 0 {
		printLine(e.stdout, "references not checked in %s that cannot be parsed, such as %s",
			plural(r.Unreadable, "object", "objects"), present.OID(r.FirstUnreadable))
	}
	if r.Error != "" {
		printLine(e.stdout, "not all references were checked: %s", r.Error)
	}
	if all := slices.Concat(listed, unresolved); len(all) > 0 {
		oid := all[0].OID
		if all[0].Database != "" { // in this database, that oid belongs to another object
			oid = all[0].From
		}
		e.printHint("following a dangling reference raises POSKeyError; to see where it is, run: " + command + " -oid " + present.OID(oid))
	}
}

// maxUnresolvedShown is small, because a healthy site with a database on another server has many.
const maxUnresolvedShown = 10

func inDatabase(d admin.DanglingReference) string {
	if d.Database == "" {
		return ""
	}
	return " in database " + d.Database
}

func (e env) printPath(q *usageQuery, p *admin.ObjectPath) {
	e.printPathSummary(p)
	if p.Error != "" {
		printLine(e.stdout, "not all other storages were searched: %s", p.Error)
	}
	if p.IgnoresOtherDatabases {
		printLine(e.stdout, ignoresOtherDatabases)
	}
	if p.State != usage.StateMissing || len(p.Steps) > 1 {
		e.printSteps(p)
	}
	if r := p.Referrer; r != nil && slices.ContainsFunc(q.mirrors, func(m admin.Mirror) bool { return m.Name == r.Storage }) {
		target := q.target()
		target.Mirror = r.Storage
		e.printHint("to see where the referring object is, run: " + target.Command("usage", "-oid", present.OID(r.OID)))
	}
}

func (e env) printPathSummary(p *admin.ObjectPath) {
	oid, referrer := present.OID(p.OID), ""
	if r := p.Referrer; r != nil {
		referrer = fmt.Sprintf("object %s of storage %s", present.OID(r.OID), r.Storage)
	}
	switch object := fmt.Sprintf("object %s (%s)", oid, p.Class); {
	case referrer != "" && p.State != usage.StateMissing:
		printLine(e.stdout, "%s is reachable only from %s", object, referrer)
	case referrer != "" && len(p.Steps) > 1:
		printLine(e.stdout, "object %s does not exist; a dangling reference to it is at the end of this path from %s", oid, referrer)
	case referrer != "":
		printLine(e.stdout, "object %s does not exist; %s has a dangling reference to it, if the database %s is this mirror",
			oid, referrer, p.Referrer.Database)
	case p.State == usage.StateUnknown && p.Error != "":
		printLine(e.stdout, "%s is not reachable from the root, but may be from another storage", object)
	case p.State == usage.StateGarbage && p.IgnoresOtherDatabases:
		printLine(e.stdout, "%s is not reachable from the root", object)
	case p.State == usage.StateMissing && len(p.Steps) > 1:
		printLine(e.stdout, "object %s does not exist; a dangling reference to it is at %s", oid, cmp.Or(p.Names(), "the end of this path"))
	case p.State == usage.StateMissing:
		printLine(e.stdout, "object %s does not exist, and no reachable object refers to it", oid)
	case p.State == usage.StateGarbage:
		printLine(e.stdout, "%s is garbage: it is not reachable from the root", object)
	case p.State == usage.StateUnknown:
		printLine(e.stdout, "%s is not reachable from the root, unless through a record that cannot be parsed", object)
	case p.Names() != "":
		printLine(e.stdout, "%s is at %s", object, p.Names())
	default:
		printLine(e.stdout, "%s is reachable from the root", object)
	}
}

func (e env) printSteps(p *admin.ObjectPath) {
	t := newTable(column{title: "OBJECT"}, column{title: "NAME", cutEnd: true}, column{title: "CLASS", cutStart: true})
	for i, s := range p.Steps {
		if p.Omitted > 0 && i == len(p.Steps)/2 {
			t.add("...", "", plural(int64(p.Omitted), "more object", "more objects"))
		}
		if i == 0 && p.Referrer != nil {
			s.Name = "(from " + p.Referrer.Storage + ")"
		} else if i == 0 {
			s.Name = "(root)"
		}
		t.add(present.OID(s.OID), s.Name, cmp.Or(s.Class, "(missing)"))
	}
	e.printSection(t)
}
