package main

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"strings"
	"text/tabwriter"
	"time"

	"github.com/zeoraid/raidstorage/admin"
	"github.com/zeoraid/raidstorage/archive"
	"github.com/zeoraid/raidstorage/internal/text/plaintext"
	"github.com/zeoraid/raidstorage/internal/text/present"
)

func (e env) backupStatus(ctx context.Context, args []string) int {
	set := e.newFlagSet("zeoraid backup status", "[URL]", "Shows the lag, the restorable range and the last verified restore of each backup of a running\n"+
		"server. With URL, it lists the timelines of that archive instead, and needs no server.\n"+archiveHelp+
		"Exit status: 0 healthy, 1 a warning or nothing restorable yet, 2 failing or an archive that\n"+
		"cannot be used, 3 unknown (server unreachable, no backup configured, or usage error).")
	server := adminFlags{env: e}
	var f archiveFlags
	server.registerSeveral(set)
	f.register(set)
	rest, status, ok := e.parseMixed(set, args, 0, 1)
	if !ok {
		return status
	}
	if len(rest) == 0 {
		if err := server.configured().err; err != nil && server.config != "" {
			return usageError(set, "-config needs the name of a <backup> section, or a file with the address of a server: %v", err)
		}
		return e.serverBackups(ctx, &server)
	}
	f.config = server.config
	if !f.resolve(rest[0]) {
		return exitUnknown
	}
	f.json = server.json
	return e.archiveStatus(ctx, &f)
}

func (e env) serverBackups(ctx context.Context, f *adminFlags) (status int) {
	st, err := e.fetchStatus(ctx, f)
	if err == nil {
		err = f.narrow(st)
	}
	if err == nil && !slices.ContainsFunc(st.Mirrors, func(m admin.Mirror) bool { return len(m.Backups) > 0 }) {
		err = errors.New("no backup is configured; add a <backup> section to <raidstorage>")
	}
	if err != nil {
		return e.reportUnknown(f, "backup status", err)
	}
	d := details{w: tabwriter.NewWriter(e.stdout, 0, 8, 2, ' ', 0)}
	defer d.w.Flush()
	for _, m := range st.Mirrors {
		for _, b := range m.Backups {
			if f.json {
				e.printJSON(newJSONBackup(m.Name, b))
			} else {
				d.backup(m.Name, b)
			}
			if tone := present.BackupTone(b.State, b.Warnings); tone == present.Bad {
				status = exitFindings
			} else if tone != present.OK {
				status = max(status, exitRecovering)
			}
		}
	}
	return status
}

func (d details) backup(mirror string, b admin.Backup) {
	d.heading("backup %s of mirror %s: %s", b.Name, mirror, b.State)
	d.field("archive", "%s", b.URL)
	d.field("warnings", "%s", strings.Join(b.Warnings, ", "))
	d.field("reason", "%s", b.Reason)
	d.field("hint", "%s", b.Hint)
	d.field("lag", "%v", time.Duration(b.Lag).Round(time.Millisecond))
	d.restorable(b.RestorableFrom, b.RestorableThrough)
	if at := b.ConsistentPoint; !at.IsZero() {
		d.field("consistent point", "%s, %v old", formatTime(at), max(0, time.Since(at)).Round(time.Second))
	}
	d.verified(b.Verified)
	d.field("uploaded", "%s since the archiver started", plaintext.Size(b.UploadedBytes))
}

func (d details) restorable(from, through admin.TID) {
	if through == 0 {
		d.field("restorable", "none known")
	} else {
		d.field("restorable", "%s to %s", from.Dated(), through.Dated())
	}
}

func (d details) verified(at time.Time) {
	if at.IsZero() {
		d.field("verified restore", "none yet")
	} else {
		d.field("verified restore", "%s", formatTime(at))
	}
}

// archiveState is the verdict on an archive, with its exit status.
type archiveState struct {
	name, reason string
	status       int
}

// judgeArchive calls an archive restorable only if everything that its latest state needs is present,
// and no verification has found it damaged.
func judgeArchive(ctx context.Context, a *archive.Archive, timelines []archive.Timeline) (archiveState, error) {
	damaged := func(reason string) (archiveState, error) { return archiveState{"damaged", reason, exitFindings}, nil }
	switch {
	case len(timelines) > 0 && timelines[0].Damage != "":
		return damaged(timelines[0].Damage)
	case len(timelines) == 0 || len(timelines[0].Ranges) == 0:
		return archiveState{"incomplete", "", exitRecovering}, nil
	case timelines[0].Ranges[len(timelines[0].Ranges)-1].Through != timelines[0].Last:
		return damaged("the last transaction cannot be restored")
	}
	var sum archive.Summary
	p, err := a.Resolve(ctx, archive.Target{Run: timelines[0].Run})
	if err == nil {
		sum, err = p.Check(ctx)
	}
	switch {
	case errors.Is(err, archive.ErrDamaged):
		timelines[0].Ranges = []archive.Range{} // the listing suggests too much; the error has the last reachable time
		return damaged(err.Error())
	case errors.Is(err, archive.ErrMissingBlob):
		return damaged(err.Error())
	case err != nil:
		return archiveState{}, err
	case slices.ContainsFunc(timelines, func(t archive.Timeline) bool { return t.Clone }):
		return archiveState{"shared by clones", "", exitRecovering}, nil
	case sum.LostBlobs > 0:
		return archiveState{"lacks blobs", "the database had lost " + plural(sum.LostBlobs, "blob", "blobs"), exitRecovering}, nil
	case len(p.Damage()) > 0:
		return archiveState{"restorable", p.Damage()[0].Error(), exitRecovering}, nil
	}
	return archiveState{"restorable", "", exitClean}, nil
}

func (e env) archiveStatus(ctx context.Context, f *archiveFlags) int {
	var timelines []archive.Timeline
	a, err := f.open(ctx, archive.Open)
	if err == nil {
		timelines, err = a.Timelines(ctx)
	}
	var state archiveState
	if err == nil {
		state, err = judgeArchive(ctx, a, timelines)
	}
	if err != nil {
		return e.archiveResult(f, err, nil, "")
	}
	status, result := state.status, map[string]any{"url": a.Name(), "state": state.name, "encrypted": a.Encrypted(),
		"timelines": newJSONTimelines(timelines)}
	if state.reason != "" {
		result["reason"] = state.reason
	}
	var hint string
	if status == exitFindings {
		hint = f.offerComplete(ctx, a, "", archive.ErrDamaged)
	}
	if hint != "" {
		result["hint"] = hint
	}
	e.archiveResult(f, nil, result, "archive %s: %s", a.Name(), state.name)
	if f.json {
		return status
	}
	d := details{w: tabwriter.NewWriter(e.stdout, 0, 8, 2, ' ', 0)}
	defer d.w.Flush()
	d.field("reason", "%s", state.reason)
	d.field("hint", "%s", hint)
	for _, t := range timelines {
		d.heading("timeline of run %s, on host %s", t.Run, cmp.Or(t.Host, "unknown"))
		d.field("last transaction", "%s", admin.TID(t.Last).Dated())
		if t.Undecided {
			d.field("undecided", "the database has lost commits of this timeline, which is kept until an operator decides")
		}
		for _, r := range t.Ranges {
			d.restorable(admin.TID(r.From), admin.TID(r.Through))
		}
		d.verified(t.Verified)
		d.field("size", "%s without blobs, %s", plaintext.Size(t.Bytes), plural(int64(t.Bases), "base", "bases"))
	}
	return status
}
