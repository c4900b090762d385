// Command zeoraid serves mirrors to ZEO clients, controls them, and looks after
// storages.
//
//	zeoraid serve                     serve a mirror
//	zeoraid status                    tell in one line how it is
//	zeoraid details                   tell all about it, and why it is degraded
//	zeoraid recover NAME              bring a backend back
//	zeoraid disable NAME              take a backend out
//	zeoraid promote NAME              make an asynchronous or spare backend a full one
//	zeoraid demote NAME               make a full backend an asynchronous one
//	zeoraid pack                      drop what is not needed any more
//	zeoraid verify                    compare the backends
//	zeoraid reload                    put an edited configuration in force
//	zeoraid lead [HOST]               have another host of a cluster serve
//	zeoraid door LISTEN SERVER...     bring clients to the server that leads
//	zeoraid bench ADDRESS [PEER]      measure a ZEO server
//	zeoraid fs check FILE...          tell what is wrong with FileStorages
//	zeoraid fs dump FILE...           show what is in them
//	zeoraid fs recover DAMAGED FRESH  copy what can be read to a new one
//	zeoraid fs rechecksum FILE FRESH  copy a file with recomputed checksums
//	zeoraid version                   tell which version this is
//	zeoraid completion SHELL          have a shell complete verbs, flags and names
//	zeoraid man                       write the manual page
//
// Results go to the standard output, as text or, with -json, one JSON object a line;
// progress and errors to the standard error. The exit status is what monitoring
// plugins use: 0 all is well, 1 a mirror is recovering, 2 something is wrong, 3 that
// could not be told: wrong usage, a file that cannot be read, a server that cannot be
// reached, an interruption.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"os/signal"
	"slices"
	"syscall"
	"time"
)

// Exit statuses.
const (
	exitClean    = 0
	exitFindings = 2
	exitUnknown  = 3
)

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	context.AfterFunc(ctx, stop) // a second signal ends it at once
	status := run(ctx, os.Args[1:], os.Stdout, os.Stderr)
	stop()
	os.Exit(status)
}

// run runs the command with the arguments args and returns its exit status.
func run(ctx context.Context, args []string, stdout, stderr io.Writer) int {
	e := env{stdout: stdout, stderr: stderr, terminal: isTerminal(stderr), now: time.Now}
	if columnsOf(stdout) > 0 && columnsOf(stderr) > 0 && inForeground(os.Stdin) {
		e.keyboard = os.Stdin
	}
	return e.zeoraid(ctx, args)
}

// zeoraid is the command itself.
func (e env) zeoraid(ctx context.Context, args []string) int {
	if len(args) > 0 && (args[0] == "--version" || args[0] == "-version") {
		args = append([]string{"version"}, args[1:]...)
	}
	if len(args) == 2 && args[0] == keeperWord && e.shape == nil {
		return e.keeper(args[1])
	}
	return e.dispatch(ctx, "zeoraid", args, []verb{
		{"serve", "serve a mirror to ZEO clients", e.serve},
		{"status", "tell in one line how a mirror is", e.status},
		{"details", "tell all about a mirror, and why it is degraded", e.details},
		{"recover", "bring a backend back", e.recover},
		{"disable", "take a backend out", e.disable},
		{"promote", "make an asynchronous or spare backend a full one", e.promote},
		{"demote", "make a full backend an asynchronous one", e.demote},
		{"pack", "drop what is not needed any more", e.pack},
		{"verify", "compare the backends of a mirror", e.verify},
		{"reload", "put an edited configuration in force", e.reload},
		{"lead", "have another host of a cluster serve", e.lead},
		{"door", "on an application's host: bring clients to the server that leads", e.door},
		{"bench", "measure a ZEO server", e.bench},
		{"fs", "look into FileStorages", e.fs},
		{"version", "tell which version this is", e.version},
		{"completion", "have a shell complete verbs, flags and names", e.completion},
		{"man", "write the manual page", e.man},
	})
}

// env is what a verb has of the world.
type env struct {
	stdout, stderr io.Writer
	terminal       bool      // stderr is one
	keyboard       io.Reader // where confirmations are typed; nil unless the command is interactive
	now            func() time.Time
	shape          *shape // to be filled in instead of doing anything, if not nil
}

// verb is a word of the command line.
type verb struct {
	name, summary string
	run           func(ctx context.Context, args []string) int
}

// dispatch runs the verb that args begin with.
func (e env) dispatch(ctx context.Context, command string, args []string, verbs []verb) int {
	if len(args) > 0 {
		if i := slices.IndexFunc(verbs, func(v verb) bool { return v.name == args[0] }); i >= 0 {
			return verbs[i].run(ctx, args[1:])
		}
	}
	if e.shape != nil {
		e.shape.verbs = verbs
		return exitClean
	}
	help := func(word string) bool { return slices.Contains([]string{"help", "-h", "-help", "--help"}, word) }
	if len(args) > 1 && help(args[0]) && !help(args[1]) {
		return e.dispatch(ctx, command, append(slices.Clone(args[1:]), "-h"), verbs)
	}
	if len(args) > 0 && !help(args[0]) {
		var names []string
		for _, v := range verbs {
			names = append(names, v.name)
		}
		meant := ""
		if name, ok := near(args[0], names); ok {
			meant = "; did you mean " + name + "?"
		}
		say(e.stderr, "%s: unknown verb %q%s", command, args[0], meant)
		if args[0] == "backup" || args[0] == "restore" {
			say(e.stderr, "hint: backups are made and restored with ZODB's repozo, as for runzeo; see \"Backup and restore\" in the documentation")
		}
		say(e.stderr, "usage: %s VERB ...", command)
		say(e.stderr, "for all verbs type: %s help", command)
		return exitUnknown
	}
	out, status := e.stdout, exitClean
	if len(args) == 0 {
		out, status = e.stderr, exitUnknown
	}
	fmt.Fprintf(out, "usage: %s VERB ...\n", command)
	for _, v := range verbs {
		fmt.Fprintf(out, "  %-10s %s\n", v.name, v.summary)
	}
	fmt.Fprintf(out, "for more on one of them type: %s help VERB\n", command)
	return status
}

// flags returns an empty set of flags for a verb. Its usage ends with about.
func (e env) flags(command, args, about string) *flag.FlagSet {
	set := flag.NewFlagSet(command, flag.ContinueOnError)
	set.SetOutput(e.stderr)
	if e.shape != nil {
		*e.shape = shape{set: set, args: args, about: about}
	}
	set.Usage = func() {
		fmt.Fprintf(set.Output(), "usage: %s [flags] %s\n\n%s\n\n", command, args, about)
		set.PrintDefaults()
	}
	return set
}

// parse parses args, of which least to most must be left after the flags. If it
// returns false the verb ends with the status.
func (e env) parse(set *flag.FlagSet, args []string, least, most int) (status int, ok bool) {
	if e.shape != nil {
		return exitClean, false
	}
	if slices.ContainsFunc(args, func(a string) bool { return a == "-h" || a == "-help" || a == "--help" }) {
		set.SetOutput(e.stdout) // it was asked for
	}
	err := parseFlags(set, args)
	switch {
	case errors.Is(err, flag.ErrHelp):
		return exitClean, false
	case err != nil:
		return exitUnknown, false
	case !counts(set, set.Args(), least, most):
		return exitUnknown, false
	}
	return 0, true
}
