package main

import (
	"cmp"
	"context"
	"fmt"
	"strings"

	"github.com/zeoraid/raidstorage/admin"
	"github.com/zeoraid/raidstorage/internal/cmdline"
	"github.com/zeoraid/raidstorage/internal/pointintime"
)

func (e env) rewind(ctx context.Context, args []string) int {
	f := adminFlags{env: e}
	set := e.newFlagSet("zeoraid rewind", "", "Returns the database to its state at an earlier time, by committing one transaction that\n"+
		"restores every object and blob changed since. Clients stay connected. No history is\n"+
		"removed, so the rewind can itself be rewound until the next pack.\n"+
		"Without -yes, it is a dry run that reports the transactions, users and objects affected.\n"+
		"The rewind continues on the server if this command is interrupted.\n"+
		"Exit status: 0 rewound or dry run completed, 2 refused or failed, 3 time not available,\n"+
		"server unreachable or usage error.")
	f.register(set)
	var q admin.Request
	set.Func("to", "return to the state at `TIME` (required):\n"+pointintime.Syntax, func(text string) error {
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
	if q.Through == 0 {
		return usageError(set, "-to is required")
	}
	q.DryRun = !f.yes
	return e.operate(ctx, &f, admin.OpRewind, q)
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

// rewindAdvice returns the command that commits a dry run, or that reverts a rewind. It names a
// tid, because a relative time would denote another state by then.
func rewindAdvice(r *admin.Rewind, t cmdline.Target) string {
	command := t.Command("rewind")
	switch {
	case r.TID != 0:
		return fmt.Sprintf("to revert this rewind: %s -to %v -yes", command, r.From)
	case r.Objects == 0:
		return ""
	case r.MissingBlobs > 0:
		command += " -allow-missing-blobs"
	}
	return fmt.Sprintf("to rewind, also reverting whatever is committed until then: %s -to %v -yes", command, r.To)
}
