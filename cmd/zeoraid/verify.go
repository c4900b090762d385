package main

import (
	"context"
	"strings"

	"github.com/zeoraid/raidstorage/admin"
)

// findingText is a finding's text with the time of its transaction.
func findingText(f admin.Finding) string {
	if f.TID == 0 {
		return f.Text
	}
	return strings.Replace(f.Text, "transaction "+f.TID.String(), "transaction "+f.TID.Dated(), 1)
}

func (e env) verify(ctx context.Context, args []string) int {
	var f controlFlags
	set := e.flags("zeoraid verify", "", "Has the server compare what the backends in sync hold, and waits for it. Those that the\n"+
		"others tell to be wrong are degraded.\n"+
		"Exit status: 0 they hold the same, now, 2 they do not or it failed, 3 there is only\n"+
		"one, the server cannot be reached, wrong usage.")
	f.register(set)
	var q admin.Request
	set.BoolVar(&q.Blobs, "blobs", false, "compare the contents of blobs too")
	set.BoolVar(&q.Repair, "repair", false, "put right in place what is known to be wrong, in native file storages")
	set.BoolVar(&q.KeepAll, "keep-all", false, "only tell: degrade and repair nobody")
	set.Func("rate", "limit the comparison to `MIB` per second, or give a unit, as in 500KB; 0: no limit", rateFlag(&q.BytesPerSecond, 1<<20))
	set.BoolVar(&f.quiet, "quiet", false, "show no progress")
	if _, status, ok := e.parseMixed(set, args, 0, 0); !ok {
		return status
	}
	return e.operate(ctx, &f, admin.OpVerify, q)
}
