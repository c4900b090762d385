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
	set := e.flags("zeoraid verify", "", "Compares the contents of the in-sync backends and waits for the result. A backend that\n"+
		"the comparison shows to be wrong is removed from the in-sync set.\n"+
		"Exit status: 0 the backends match (after any repairs), 2 they differ or the verification\n"+
		"failed, 3 only one backend to compare, server unreachable or usage error.")
	f.register(set)
	var q admin.Request
	set.BoolVar(&q.Blobs, "blobs", false, "also compare the contents of blobs")
	set.BoolVar(&q.Repair, "repair", false, "repair corrupt data in place (file backends only)")
	set.BoolVar(&q.KeepAll, "keep-all", false, "report differences only; do not degrade or repair any backend")
	set.Func("rate", "limit the comparison to `MIB` per second, or give a unit, as in 500KB; 0: no limit", rateFlag(&q.BytesPerSecond, 1<<20))
	set.BoolVar(&f.quiet, "quiet", false, "show no progress")
	if _, status, ok := e.parseMixed(set, args, 0, 0); !ok {
		return status
	}
	return e.operate(ctx, &f, admin.OpVerify, q)
}
