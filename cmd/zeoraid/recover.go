package main

import (
	"context"

	"github.com/zeoraid/raidstorage/admin"
)

func (e env) recover(ctx context.Context, args []string) int {
	var f controlFlags
	set := e.flags("zeoraid recover", "NAME", "Resyncs backend NAME and returns it to service. Without -wait, the command returns once\n"+
		"the resync is running. The resync continues on the server if this command is\n"+
		"interrupted.\n"+
		"Exit status: 0 resync started (with -wait: backend in sync), 2 refused or failed, 3\n"+
		"server unreachable or usage error.")
	f.register(set)
	var q admin.Request
	set.BoolVar(&q.Wait, "wait", false, "wait until the backend is in sync or has failed")
	set.BoolVar(&q.Rollback, "rollback", false, "roll back transactions that only this backend has; if necessary, resync it in full;\nwhat is removed is saved next to its data file")
	set.BoolVar(&q.Full, "full", false, "compare the entire history, not only the latest transactions")
	set.BoolVar(&f.quiet, "quiet", false, "show no progress")
	registerYes(set, &f.yes)
	return e.operateOnBackend(ctx, &f, args, admin.OpRecover, &q)
}
