package main

// The flags with which a command finds its server are described once, and only named in the help of each command.

import (
	"flag"
	"fmt"
	"strings"
)

const connectionTopic = "connection"

func (e env) printConnectionHelp() int {
	fmt.Fprint(e.stdout, "The commands that call the admin API find their server with these flags:\n\n")
	set := connectionFlags()
	set.SetOutput(e.stdout)
	set.PrintDefaults()
	return exitClean
}

func connectionFlags() *flag.FlagSet {
	set := flag.NewFlagSet(connectionTopic, flag.ContinueOnError)
	new(adminFlags).registerConnection(set)
	return set
}

// ownFlags returns set without the connection flags, and a sentence that names those, which is "" if set has none.
func ownFlags(set *flag.FlagSet) (own *flag.FlagSet, connection string) {
	if set.Lookup("token-file") == nil {
		return set, ""
	}
	own, shared := flag.NewFlagSet(set.Name(), flag.ContinueOnError), connectionFlags()
	own.SetOutput(set.Output())
	var names []string
	set.VisitAll(func(f *flag.Flag) {
		if same := shared.Lookup(f.Name); same != nil && same.Usage == f.Usage {
			names = append(names, "-"+f.Name)
			return
		}
		own.Var(f.Value, f.Name, f.Usage)
		own.Lookup(f.Name).DefValue = f.DefValue // the value may have been parsed
	})
	return own, fmt.Sprintf("Connection flags, which \"zeoraid help %s\" describes:\n  %s", connectionTopic, strings.Join(names, " "))
}
