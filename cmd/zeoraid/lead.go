package main

import (
	"context"

	"github.com/zeoraid/raidstorage/admin"
)

func (e env) switchover(ctx context.Context, args []string) int {
	return e.transferLeadership(ctx, "switchover", args)
}

func (e env) lead(ctx context.Context, args []string) int {
	return e.transferLeadership(ctx, "lead", args)
}

// transferLeadership prefixes its result with command, so that the output of the alias stays as released.
func (e env) transferLeadership(ctx context.Context, command string, args []string) int {
	var f controlFlags
	var force bool
	set := e.flags("zeoraid switchover", "[HOST]", "Transfers the leadership of a cluster to HOST, or to the host with the best rank.\n"+
		"Commits in progress finish first, and clients reconnect automatically.\n"+
		"With -force, the host at -admin becomes the leader, and commits stored only on\n"+
		"unreachable hosts are lost. The command waits for the lease of a dead leader to expire,\n"+
		"and is refused if the leader is alive.\n"+
		"\"zeoraid lead\" is an alias of this command.\n"+
		"Exit status: 0 the new leader is serving, 2 refused or failed, 3 server unreachable or\n"+
		"usage error.")
	f.registerServer(set)
	set.BoolVar(&force, "force", false, "make the host at -admin the leader; commits stored only on unreachable hosts are lost")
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
		return e.unknown(&f, command, err)
	}
	if !f.json {
		e.verdict(admin.Op(command), end)
	}
	if end.Failure != nil {
		return exitFindings
	}
	return exitClean
}
