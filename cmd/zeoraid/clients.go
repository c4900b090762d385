package main

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/zeoraid/raidstorage/admin"
	"github.com/zeoraid/raidstorage/internal/text/present"
	"github.com/zeoraid/raidstorage/zeoserver"
)

// viewUsage ends the help of the commands that show a private route of the admin API.
const viewUsage = "If the server has a token-file, this command needs -token-file.\n" +
	"Exit status: 0 shown, 3 refused, server unreachable or usage error."

func (e env) clients(ctx context.Context, args []string) int {
	f := adminFlags{env: e}
	set := e.newFlagSet("zeoraid clients", "", "Lists the connected ZEO clients with their load and commit rates over the last minute.\n"+
		"Clients that hold the commit lock come first, then those that wait for it, then the\n"+
		"busiest. The state \"voted\" means that the server waits for the client to finish.\n"+viewUsage)
	f.register(set)
	if _, status, ok := e.parseMixed(set, args, 0, 0); !ok {
		return status
	}
	list, err := f.client().Clients(ctx, f.mirror())
	switch {
	case err != nil:
		return e.reportUnknown(&f, "clients", err)
	case f.json:
		e.printJSON(list)
	case len(list.Clients) == 0:
		printLine(e.stdout, "no client is connected")
	default:
		clientsTable(list).print(e.stdout, terminalWidth(e.stdout))
		e.printBlockers(&f, list)
	}
	return exitClean
}

func clientsTable(list *admin.Clients) *table {
	t := newTable(column{title: "ID"}, column{title: "ADDRESS", cutStart: true}, column{title: "LABEL", cutEnd: true}, column{title: "STATE"},
		column{title: "LOADS/S", right: true}, column{title: "COMMITS/S", right: true, optional: true}, column{title: "AGE", right: true, optional: true},
		column{title: "PROTOCOL", optional: true})
	several := slices.ContainsFunc(list.Clients, func(c admin.ZEOClient) bool { return c.Storage != list.Clients[0].Storage })
	if several {
		t.columns = append(t.columns, column{title: "STORAGE", cutEnd: true})
	}
	remote := slices.ContainsFunc(list.Clients, func(c admin.ZEOClient) bool { return c.Host != "" })
	if remote {
		t.columns = append(t.columns, column{title: "VIA", cutEnd: true})
	}
	certified := slices.ContainsFunc(list.Clients, func(c admin.ZEOClient) bool { return c.Certificate != "" })
	if certified {
		t.columns = append(t.columns, column{title: "CERTIFICATE", cutEnd: true})
	}
	for _, c := range list.Clients {
		state, protocol := string(c.State), c.Protocol
		if !c.Since.IsZero() {
			state += " " + present.Duration(list.Time.Sub(c.Since))
		}
		if c.ReadOnly {
			protocol += " read-only"
		}
		row := []any{c.ID, c.Address, cmp.Or(c.Label, "-"), state, present.Rate(c.LoadRate), present.Rate(c.CommitRate), present.Duration(list.Time.Sub(c.Connected)), protocol}
		if several {
			row = append(row, c.Storage)
		}
		if remote {
			row = append(row, cmp.Or(c.Host, "-"))
		}
		if certified {
			row = append(row, cmp.Or(c.Certificate, "-"))
		}
		t.add(row...)
	}
	return t
}

// printBlockers describes the transactions that have held a commit lock for long.
func (e env) printBlockers(f *adminFlags, list *admin.Clients) {
	for _, c := range list.Clients {
		if !zeoserver.Client(c).HoldsLock() || list.Time.Sub(c.Since) < present.SlowLock {
			continue
		}
		fmt.Fprintln(e.stdout)
		printLine(e.stdout, "client %v has held the commit lock for %s; %s",
			c, present.Duration(list.Time.Sub(c.Since)), plural(int64(c.Blocking), "client is waiting", "clients are waiting"))
		printLine(e.stdout, "  transaction: %s", describeTxn(c.User, c.Description))
		if c.State == zeoserver.ClientVoted || c.State == zeoserver.ClientResolving {
			printLine(e.stdout, "  to abort it: %s", f.target().Command("disconnect", c.ID))
		} else {
			printLine(e.stdout, "  it waits for the storage; check the backends: %s", f.target().Command("status"))
		}
	}
}

// describeTxn returns the description and the user of a transaction.
func describeTxn(user, description string) string {
	text := cmp.Or(strings.TrimSpace(description), "(no description)")
	if user = strings.TrimSpace(user); user != "" { // Zope may put a space before the name
		text += " (by " + user + ")"
	}
	return text
}

func (e env) disconnect(ctx context.Context, args []string) int {
	f := adminFlags{env: e}
	set := e.newFlagSet("zeoraid disconnect", "ID", "Closes the connection of the ZEO client ID, as \"zeoraid clients\" lists it. This aborts\n"+
		"the client's transaction and releases its commit lock. A commit that is already finishing\n"+
		"completes first. The client reconnects by itself, with a new id.\n"+
		"Exit status: 0 disconnected, or as soon as its commit has finished, 2 refused, 3 no such\n"+
		"client, server unreachable or usage error.")
	f.registerServer(set)
	registerYes(set, &f.yes)
	ids, status, ok := e.parseMixed(set, args, 1, 1)
	if !ok {
		return status
	}
	if list, err := f.client().Clients(ctx, ""); err == nil { // otherwise the request below reports the cause
		i := slices.IndexFunc(list.Clients, func(c admin.ZEOClient) bool { return c.ID == ids[0] })
		if i >= 0 && !e.confirm(ctx, f.yes, fmt.Sprintf("This disconnects client %v and aborts its transaction, if it has one.", list.Clients[i])) {
			return exitUnknown
		}
	}
	end, err := f.client().Disconnect(f.withTarget(ctx), ids[0], e.jsonMessages(&f))
	if err != nil {
		return e.reportUnknown(&f, "disconnect", err)
	}
	if !f.json {
		e.printResult(&f, admin.OpDisconnect, end)
	}
	return resultStatus(end)
}
