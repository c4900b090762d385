// Command zeoraid serves mirrors to ZEO clients, administers running servers, and
// checks FileStorage files. Run "zeoraid help" for its commands.
//
// Results go to standard output, as text or, with -json, as one JSON object per line.
// Progress and errors go to standard error. Exit statuses follow the convention of
// monitoring plugins: 0 for success, 1 for a recovering mirror or a warning, 2 for a
// failure, and 3 for an unknown result, such as after a usage error, an unreadable file,
// an unreachable server or an interruption.
package main

import (
	"context"
	"fmt"
	"io"
	"log"
	"os"
	"os/signal"
	"slices"
	"syscall"
	"time"

	"github.com/zeoraid/raidstorage/internal/base/background"
	"github.com/zeoraid/raidstorage/internal/base/logwriter"
	"github.com/zeoraid/raidstorage/internal/disk/fileproc"
	"github.com/zeoraid/raidstorage/internal/server/process/daemon"
	"github.com/zeoraid/raidstorage/internal/server/process/member"
	"github.com/zeoraid/raidstorage/internal/text/pointintime"
)

// Exit statuses.
const (
	exitClean      = 0
	exitRecovering = 1 // a mirror is recovering or has a warning
	exitRestart    = 1 // serve has stopped at SIGHUP; as with runzeo, this makes zdaemon restart it
	exitFindings   = 2
	exitUnknown    = 3
)

func main() {
	if len(os.Args) == 2 && os.Args[1] == fileproc.Command {
		fileproc.Serve(daemon.CheckTask())
		os.Exit(exitClean)
	}
	var stdout, stderr io.Writer = os.Stdout, os.Stderr
	if len(os.Args) > 1 && isService(os.Args[1]) {
		stdout, stderr = logwriter.New(stdout), logwriter.New(stderr)
		log.SetOutput(stderr) // for libraries
	}
	setLocalZone(os.Args[1:], stderr)
	setTempDir()
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	context.AfterFunc(ctx, stop) // a second signal kills the process
	stopPacing := func() {}
	if len(os.Args) > 1 && os.Args[1] == "serve" {
		ctx = daemon.WithJobProcessors(ctx)
		stopPacing = background.Go(ctx, daemon.PaceCollector)
	}
	e := newEnv(stdout, stderr)
	e.ownsProcess = true
	stopActivity := func() {}
	if terminalWidth(stderr) > 0 { // never that of a service, which is a queue
		e = e.withActivity(os.Stderr)
		stopActivity = background.Go(ctx, e.activity.run)
	}
	status := e.execute(ctx, os.Args[1:])
	stopActivity()
	stop()
	stopPacing()
	if queue, ok := stderr.(*logwriter.Writer); ok && status != exitClean {
		queue.Flush() // a slow reader should still get the reason
	}
	os.Exit(status)
}

// isService reports whether a command must keep working while its output is not being read. The others wait,
// because their output is their result.
func isService(command string) bool {
	return slices.Contains([]string{"serve", "proxy", daemon.WatchdogCommand}, command)
}

// setLocalZone applies a POSIX rule in TZ, which package time reads as UTC. If TZ is unknown, the
// commands that print local times warn. They still run, so that a typo does not stop a server.
func setLocalZone(args []string, stderr io.Writer) {
	zone, err := pointintime.Local()
	switch {
	case err == nil && zone != time.Local:
		time.Local = zone
	case err != nil && len(args) > 0 &&
		slices.Contains([]string{"serve", "proxy", "log", "show", "usage", "undelete", "export", "restore", "copy"}, args[0]):
		printLine(stderr, "zeoraid %s: warning: times are shown in UTC: %v", args[0], err)
	}
}

func newEnv(stdout, stderr io.Writer) env {
	e := env{stdout: stdout, stderr: stderr, terminal: isTerminal(stderr), now: time.Now, site: defaultSiteConfig()}
	if inForeground(os.Stdin) && terminalWidth(logwriter.Unwrap(stdout)) > 0 && terminalWidth(logwriter.Unwrap(stderr)) > 0 {
		e.stdin = os.Stdin
	}
	return e
}

// execute runs the top-level command, and returns its exit status.
func (e env) execute(ctx context.Context, args []string) int {
	if len(args) > 0 && (args[0] == "--version" || args[0] == "-version") {
		args = append([]string{"version"}, args[1:]...)
	}
	if len(args) == 2 && args[0] == daemon.WatchdogCommand && e.helpOnly == nil {
		return e.watchdog(args[1])
	}
	if len(args) == 1 && args[0] == member.Command && e.helpOnly == nil {
		return e.member()
	}
	if slices.Equal(args, []string{"help", connectionTopic}) {
		return e.printConnectionHelp()
	}
	return e.dispatch(ctx, "zeoraid", args, []subcommand{
		{summary: "Set up and serve"},
		{"init", "write a configuration file", e.initialize},
		{"check", "validate a configuration file", e.check},
		{"serve", "serve a mirror to ZEO clients", e.serve},
		{"proxy", "run a local failover proxy for ZEO clients", e.proxy},
		{"add", "add a database, a backend or a backup", e.add},
		{"reload", "apply changes to the configuration file", e.reload},
		{summary: "Monitor and diagnose"},
		{"status", "show mirror health", e.status},
		{"details", "show the state of each backend in detail", e.details},
		{"clients", "list the ZEO clients, and show which blocks commits", e.clients},
		{"conflicts", "list the objects that make transactions fail", e.conflicts},
		{"usage", "show what occupies the space of a database", e.usage},
		{"show", "print objects and their changes as JSON", e.show},
		{summary: "Manage backends and hosts"},
		{"recover", "resync a backend and return it to service", e.recover},
		{"disable", "take a backend out of service", e.disable},
		{"switchover", "transfer cluster leadership to another host", e.switchover},
		{summary: "Maintain and back up"},
		{"pack", "remove old revisions and unreachable objects", e.pack},
		{"verify", "compare the backends of a mirror", e.verify},
		{"fs", "check, dump and recover FileStorage files", e.fs},
		{"backup", "create, inspect, verify, adopt and expire archives", e.backup},
		{"copy", "copy a database between files, servers and archives", e.copy},
		{summary: "Recover data"},
		{"log", "list and search transactions", e.log},
		{"undelete", "write a deleted object back; for Plone, use zeoraid-undelete instead", e.undelete},
		{"export", "write an earlier state of an object to a .zexp file", e.export},
		{"rewind", "return the database to an earlier state", e.rewind},
		{"restore", "recover a server or cluster, or restore an archive to a file", e.restore},
		{summary: "Rarely needed"},
		{"promote", "make an asynchronous or spare backend synchronous", e.promote},
		{"demote", "make a synchronous backend asynchronous", e.demote},
		{"disconnect", "close the connection of a ZEO client", e.disconnect},
		{"forget", "stop keeping garbage for a storage that is gone", e.forget},
		{"certificate", "issue a certificate for a ZEO client of a cluster", e.certificate},
		{"bench", "benchmark a ZEO server", e.bench},
		{"version", "print the version", e.version},
		{"completion", "print a shell completion script", e.completion},
		{"man", "print the manual page", e.man},
	})
}

// env is the environment of a command, which tests can replace.
type env struct {
	stdout, stderr io.Writer
	terminal       bool      // stderr is a terminal
	stdin          io.Reader // where confirmations are typed; nil unless the command is interactive
	now            func() time.Time
	site           siteConfig
	activity       *activity // nil unless stderr is the terminal of the process
	helpOnly       *helpSpec // if not nil, a command only stores its help here
	ownsProcess    bool      // the process exits with the command
}

// subcommand is an entry in a command table. One without a name is the heading of a group.
type subcommand struct {
	name, summary string
	run           func(ctx context.Context, args []string) int
}

// dispatch runs the subcommand that args[0] names, or prints help.
func (e env) dispatch(ctx context.Context, command string, args []string, table []subcommand) int {
	commands := slices.DeleteFunc(slices.Clone(table), func(v subcommand) bool { return v.name == "" })
	if len(args) > 0 {
		if i := slices.IndexFunc(commands, func(v subcommand) bool { return v.name == args[0] }); i >= 0 {
			return commands[i].run(ctx, args[1:])
		}
	}
	if e.helpOnly != nil {
		e.helpOnly.commands = commands
		return exitClean
	}
	help := func(word string) bool { return slices.Contains([]string{"help", "-h", "-help", "--help"}, word) }
	if len(args) > 1 && help(args[0]) && !help(args[1]) {
		return e.dispatch(ctx, command, append(slices.Clone(args[1:]), "-h"), commands)
	}
	if len(args) > 0 && !help(args[0]) {
		var names []string
		for _, v := range commands {
			names = append(names, v.name)
		}
		suggestion := ""
		if name, ok := suggest(args[0], names); ok {
			suggestion = "; did you mean " + name + "?"
		}
		printLine(e.stderr, "%s: unknown command %q%s", command, args[0], suggestion)
		printLine(e.stderr, "usage: %s COMMAND ...", command)
		printLine(e.stderr, `run "%s help" to list all commands`, command)
		return exitUnknown
	}
	out, status := e.stdout, exitClean
	if len(args) == 0 {
		out, status = e.stderr, exitUnknown
	}
	fmt.Fprintf(out, "usage: %s COMMAND ...\n", command)
	for _, v := range table {
		if v.name == "" {
			fmt.Fprintf(out, "\n%s:\n", v.summary)
		} else {
			fmt.Fprintf(out, "  %-11s %s\n", v.name, v.summary)
		}
	}
	fmt.Fprintf(out, "\nrun \"%s help COMMAND\" for the details of a command\n", command)
	return status
}
