package main

import (
	"context"

	"github.com/zeoraid/raidstorage/admin"
)

func (e env) disable(ctx context.Context, args []string) int {
	var f controlFlags
	set := e.flags("zeoraid disable", "NAME", "Takes backend NAME out of service and closes its storage. The backend stays disabled,\n"+
		"also across restarts, until \"zeoraid recover\" brings it back.\n"+
		"Exit status: 0 disabled, 2 refused, 3 server unreachable or usage error.")
	f.register(set)
	var q admin.Request
	set.StringVar(&q.Reason, "reason", "", "`TEXT` to store in the membership record and the log")
	return e.operateOnBackend(ctx, &f, args, admin.OpDisable, &q)
}
