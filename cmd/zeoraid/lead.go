package main

import (
	"context"

	"github.com/zeoraid/raidstorage/admin"
)

func (e env) lead(ctx context.Context, args []string) int {
	var f controlFlags
	var force bool
	set := e.flags("zeoraid lead", "[HOST]", "Transfers the leadership to HOST, or to the host with the best rank. Commits in\n"+
		"progress finish first, and clients reconnect automatically.\n"+
		"With -force, the host at -admin becomes the leader, and commits stored only on\n"+
		"unreachable hosts are lost. It waits for the lease of a dead leader to expire, and\n"+
		"is refused if the leader is alive.\n"+
		"Exit status: 0 it leads, 2 that was refused or failed, 3 the control cannot be reached,\n"+
		"wrong usage.")
	f.registerServer(set)
	set.BoolVar(&force, "force", false, "lead here, and give up what only lost hosts hold")
	registerYes(set, &f.yes)
	rest, status, ok := e.parseMixed(set, args, 0, 1)
	if !ok {
		return status
	}
	name := ""
	if len(rest) > 0 {
		name = rest[0]
	}
	show := func(m admin.Message) {
		if f.json {
			e.line(m)
		}
	}
	ask := f.client().Lead
	if force {
		if !e.confirm(ctx, f.yes, "This makes the host at "+f.client().URL+" the leader. Commits that are stored only on unreachable hosts are lost.") {
			return exitUnknown
		}
		ask = f.client().ForceLead
	}
	end, err := ask(ctx, name, show)
	if err != nil {
		return e.unknown(&f, "lead", err)
	}
	if !f.json {
		e.verdict(admin.OpLead, end)
	}
	if end.Failure != nil {
		return exitFindings
	}
	return exitClean
}
