package main

import (
	"cmp"
	"context"
	"fmt"
	"time"

	"github.com/zeoraid/raidstorage/admin"
	"github.com/zeoraid/raidstorage/internal/text/present"
)

// objectsExplained is the number of objects whose transactions are shown without -v.
const objectsExplained = 3

func (e env) conflicts(ctx context.Context, args []string) int {
	f := adminFlags{env: e}
	set := e.newFlagSet("zeoraid conflicts", "", "Lists the objects that make the most transactions fail, with their paths, the reasons and the\n"+
		"transactions involved. Recent failures weigh most. Objects that were always merged come last.\n"+
		"The counts start with the server. In a cluster, they cover the commits of all hosts while the\n"+
		"current leader has led:\n\n"+
		"  FAILED    the client got a ConflictError\n"+
		"  READ      the client got a ReadConflictError\n"+
		"  MERGED    the server merged both changes\n"+
		"  RESOLVED  the client merged both changes\n\n"+viewUsage)
	f.register(set)
	limit := set.Int("n", 10, "list at most `N` objects, up to 500")
	verbose := set.Bool("v", false, "show the transactions of all listed objects, not only of the first three")
	if _, status, ok := e.parseMixed(set, args, 0, 0); !ok {
		return status
	}
	if *limit < 1 {
		return usageError(set, "-n must be at least 1")
	}
	all, err := f.client().Conflicts(ctx, f.mirror(), *limit)
	if err != nil {
		return e.reportUnknown(&f, "conflicts", err)
	}
	if f.json {
		e.printJSON(all)
		return exitClean
	}
	for i, s := range all.Storages {
		if i > 0 {
			fmt.Fprintln(e.stdout)
		}
		e.printConflicts(s, all.Time, *verbose)
	}
	return exitClean
}

func (e env) printConflicts(s admin.StorageConflicts, now time.Time, verbose bool) {
	total := s.Failed + s.Read + s.Merged + s.Resolved
	printLine(e.stdout, "storage %s: %s and %s since %s",
		s.Name, plural(s.Commits, "commit", "commits"), plural(total, "conflict", "conflicts"), formatTime(s.Since))
	if len(s.Objects) == 0 {
		return
	}
	printLine(e.stdout, "%s failed", plural(s.Failed+s.Read, "transaction", "transactions"))
	t := newTable(column{title: "OID"}, column{title: "CLASS", cutStart: true}, column{title: "FAILED", right: true}, column{title: "READ", right: true},
		column{title: "MERGED", right: true}, column{title: "RESOLVED", right: true}, column{title: "LAST", right: true, optional: true})
	for _, o := range s.Objects {
		t.add(fmt.Sprintf("%#x", uint64(o.OID)), cmp.Or(o.Class, "?"), o.Failed, o.Read, o.Merged, o.Resolved, present.Duration(now.Sub(o.Last))+" ago")
	}
	fmt.Fprintln(e.stdout)
	t.print(e.stdout, terminalWidth(e.stdout))
	for i, o := range s.Objects {
		fmt.Fprintln(e.stdout)
		e.printHotObject(o, now, verbose || i < objectsExplained)
	}
	if s.PathsPending {
		fmt.Fprintln(e.stdout, "\nthe server is still searching for paths; run the command again later")
	}
}

// printHotObject prints the path of an object and the reason of its latest failure. If explain is set,
// it prints the transactions too.
func (e env) printHotObject(o admin.HotObject, now time.Time, explain bool) {
	printLine(e.stdout, "%#x %s", uint64(o.OID), cmp.Or(o.Path, o.Class))
	reason := "" // printed when it differs from that of the previous example
	for _, x := range o.Examples {
		if x.Reason != "" && x.Reason != reason {
			reason = x.Reason
			printLine(e.stdout, "  %-8s  %s", "reason", reason)
		}
		if !explain {
			break
		}
		printLine(e.stdout, "  %-8s  %s, %s ago from %s",
			x.Outcome, describeTxn(x.User, x.Description), present.Duration(now.Sub(x.Time)), x.Client)
		printLine(e.stdout, "  %8s  %s, transaction %v", "against", describeTxn(x.OtherUser, x.OtherDescription), x.OtherTID)
	}
}
