package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/zeoraid/raidstorage/admin"
	"github.com/zeoraid/raidstorage/internal/inspect/points"
	"github.com/zeoraid/raidstorage/internal/text/cmdline"
	"github.com/zeoraid/raidstorage/internal/text/pointintime"
	"github.com/zeoraid/raidstorage/storage"
)

func (e env) rewind(ctx context.Context, args []string) int {
	f := adminFlags{env: e}
	set := e.newFlagSet("zeoraid rewind", "", "Returns the database to its state at an earlier time, by committing one transaction that\n"+
		"restores every object and blob changed since. Clients stay connected. No history is\n"+
		"removed, so the rewind can itself be rewound until the next pack.\n"+
		"Without -mirror or -site, all mirrors go back, those of each site to one consistent point.\n"+
		"Several -mirror flags must name one whole site. If one mirror refuses, none is changed.\n"+
		"Without -yes, it is a dry run that reports the transactions, users and objects affected.\n"+
		"The rewind continues on the server if this command is interrupted.\n"+
		"Exit status: 0 rewound or dry run completed, 2 refused or failed, 3 time not available,\n"+
		"server unreachable or usage error.")
	f.registerSeveral(set)
	var q admin.Request
	set.Func("to", "return to the state at `TIME` (required):\n"+pointintime.Syntax+";\nfor whole sites, also MIRROR=TID,MIRROR=TID", func(text string) error {
		if strings.Contains(text, "=") {
			if q.Point != "" && q.Point != text {
				return errors.New("give all mirrors in one -to, separated by commas")
			}
			_, err := points.Parse(text)
			q.Point, q.AllMirrors = text, true
			return err
		}
		tid, err := pointintime.ParsePast(text, e.now())
		q.Through = admin.TID(tid)
		return err
	})
	set.BoolVar(&q.AllowMissingBlobs, "allow-missing-blobs", false, "leave an object unchanged if its earlier blob is lost, instead of refusing the rewind")
	set.BoolVar(&f.yes, "yes", false, "commit the rewind; without this flag nothing is changed")
	set.BoolVar(&f.quiet, "quiet", false, "show no progress")
	if _, status, ok := e.parseMixed(set, args, 0, 0); !ok {
		return status
	}
	if q.Point != "" && f.namesMirrors() {
		return usageError(set, "-to MIRROR=TID names the mirrors; omit -mirror and -site")
	}
	if q.Through == 0 && q.Point == "" {
		return usageError(set, "-to is required")
	}
	q.DryRun = !f.yes
	return e.operate(ctx, &f, admin.OpRewind, q)
}

// rewindTogether makes q rewind several mirrors in one request, so that they return to a consistent point, and
// all vote before any is changed. Those that the user has named must be one whole site.
func (f *adminFlags) rewindTogether(q *admin.Request, selected, all []admin.Mirror) error {
	q.AllMirrors, q.SiteOnly = true, len(selected) < len(all)
	site, names := selected[0].Site, strings.Join(namesOf(selected), ", ")
	switch {
	case !f.namesMirrors():
		return nil
	case q.SiteOnly && len(siteNamesOf(all)) == 0:
		return refusal("declare each site in a <site> section, or preview the rewind of one mirror, "+
			"which prints the command for its site", "cannot rewind only the mirrors %s: %s", names, noSitesReason)
	case len(mirrorsOfSite(selected, site)) < len(selected):
		return refusal("rewind one site at a time", "cannot rewind the mirrors %s together: they belong to different sites", names)
	case len(selected) < len(mirrorsOfSite(all, site)):
		return refusal("name all mirrors of the site: "+strings.Join(namesOf(mirrorsOfSite(all, site)), ", "),
			"cannot rewind only the mirrors %s: they are a part of a site", names)
	}
	return nil
}

// printRewind prints what a rewind has changed or would change.
func (e env) printRewind(r *admin.Rewind) {
	reverted, restored := "to revert", "to restore"
	if r.TID != 0 {
		reverted, restored = "reverted", "restored"
	}
	printLine(e.stdout, "%s %s, up to %s", plural(r.Transactions, "transaction", "transactions"), reverted, r.From.Dated())
	others := r.Transactions
	for _, u := range r.Users {
		name := cmp.Or(strings.TrimSpace(u.Name), "(no user)") // Zope may put a space before the name
		printLine(e.stdout, "%8d by %s", u.Transactions, name)
		others -= u.Transactions
	}
	if others > 0 {
		printLine(e.stdout, "%8d by other users", others)
	}
	printLine(e.stdout, "%s %s, with %s", plural(r.Objects, "object", "objects"), restored, plural(r.Blobs, "blob", "blobs"))
	if r.Created > 0 {
		printLine(e.stdout, "%s created since, left as garbage for a later pack", plural(r.Created, "object", "objects"))
	}
	if r.MissingBlobs > 0 {
		printLine(e.stdout, "%s not restorable: the earlier blob is lost", plural(r.MissingBlobs, "object", "objects"))
	}
}

// printRewinds prints the results of several mirrors, and returns the advice for all of them.
func (e env) printRewinds(all map[string]*admin.Rewind, t cmdline.Target) string {
	var sum admin.Rewind
	to, from := make(points.Point), make(points.Point)
	for _, name := range slices.Sorted(maps.Keys(all)) {
		r := all[name]
		printLine(e.stdout, "mirror %s:", name)
		e.printRewind(r)
		to[name], from[name] = storage.TID(r.To), storage.TID(r.From)
		sum.TID, sum.Objects, sum.MissingBlobs = max(sum.TID, r.TID), sum.Objects+r.Objects, sum.MissingBlobs+r.MissingBlobs
	}
	return rewindAdvice(&sum, points.Format(to), points.Format(from), t)
}

// adviseOnMirror returns the advice after the rewind of a single mirror. It never offers to rewind only a part of
// a declared site, and prints the command that previews the rest.
func (e env) adviseOnMirror(r *admin.Rewind, t cmdline.Target) string {
	alone := rewindAdvice(r, r.To.String(), r.From.String(), t)
	if r.SitePoint == nil {
		return alone
	}
	whole := "to rewind only this part of the site, repeat the command with -yes"
	t.Mirror = ""
	if *r.SitePoint != "" {
		command := t.Command("rewind")
		if r.MissingBlobs > 0 {
			command += " -allow-missing-blobs"
		}
		command += " -to " + *r.SitePoint
		printLine(e.stdout, "this mirror is only a part of its site; to preview the whole site, run: %s", command)
		whole = "to rewind the whole site, also reverting any commits after this preview: " + command + " -yes"
	}
	if r.TID != 0 {
		return alone
	}
	return whole
}

// rewindAdvice returns the command that commits a dry run, or that reverts a rewind. It names a
// tid, because a relative time would denote another state by then.
func rewindAdvice(r *admin.Rewind, to, from string, t cmdline.Target) string {
	command := t.Command("rewind")
	switch {
	case r.TID != 0:
		return fmt.Sprintf("to revert this rewind: %s -to %v -yes", command, from)
	case r.Objects == 0:
		return ""
	case r.MissingBlobs > 0:
		command += " -allow-missing-blobs"
	}
	return fmt.Sprintf("to rewind, also reverting any commits after this preview: %s -to %v -yes", command, to)
}
