package main

import (
	"context"

	"github.com/zeoraid/raidstorage/admin"
)

func (e env) promote(ctx context.Context, args []string) int {
	var f controlFlags
	set := e.flags("zeoraid promote", "NAME", "Makes the asynchronous or spare backend NAME synchronous (role full). It is resynced\n"+
		"first; after that, commits wait for it and it counts toward the quorum. The role persists\n"+
		"across restarts. Without -wait, the command returns once the resync is running.\n"+
		"Exit status: 0 resync started (with -wait: backend promoted), 2 refused or failed, 3\n"+
		"server unreachable or usage error.")
	f.register(set)
	var q admin.Request
	set.BoolVar(&q.Wait, "wait", false, "wait until the promotion has completed or failed")
	set.BoolVar(&f.quiet, "quiet", false, "show no progress")
	return e.operateOnBackend(ctx, &f, args, admin.OpPromote, &q)
}

func (e env) demote(ctx context.Context, args []string) int {
	var f controlFlags
	set := e.flags("zeoraid demote", "NAME", "Makes the synchronous backend NAME asynchronous, or a spare if it is configured as one.\n"+
		"Commits no longer wait for it, and it does not count toward the quorum. The role persists\n"+
		"across restarts.\n"+
		"Exit status: 0 demoted, 2 refused, 3 server unreachable or usage error.")
	f.register(set)
	return e.operateOnBackend(ctx, &f, args, admin.OpDemote, new(admin.Request))
}
