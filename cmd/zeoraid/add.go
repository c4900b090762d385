package main

// "zeoraid add" prepares the disks, replaces the file, and reloads, in that order. After a kill before the replacement,
// the command can be repeated. After a later one, the file is complete, and a reload finishes the job.

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"

	"github.com/zeoraid/raidstorage/admin"
	"github.com/zeoraid/raidstorage/internal/server/config"
	"github.com/zeoraid/raidstorage/internal/server/setup/archiveurl"
	"github.com/zeoraid/raidstorage/internal/server/setup/conffile"
	"github.com/zeoraid/raidstorage/internal/text/cmdline"
)

const addHelp = "It inserts a section into the file of -config, changes nothing else there, and reloads a\n" +
	"running server. In a cluster, it prints the commands that finish the job instead.\n" +
	"Exit status: 0 done, 2 refused, 3 usage error or unknown outcome of the reload."

func (e env) add(ctx context.Context, args []string) int {
	return e.dispatch(ctx, "zeoraid add", args, []subcommand{
		{config.AddDatabase, "serve another database", e.addDatabase},
		{config.AddBackend, "give a mirror another replica", e.addBackend},
		{config.AddBackup, "back a mirror up continuously", e.addBackup},
	})
}

func (e env) addDatabase(ctx context.Context, args []string) int {
	c := e.newAddCommand(config.AddDatabase, "NAME DIR...", "Adds the mirror NAME, with an empty backend in each DIR.\n"+
		"In a cluster, give one DIR for all hosts that have backends, or one for each.\n")
	c.set.StringVar(&c.Site, "site", "", "`NAME` of the database's <site>; by default a new site, if the file declares any")
	c.set.StringVar(&c.Database, "as", "", "`NAME` of its <zodb_db> in zope.conf; by default main in a new site, and otherwise\nthe name of the mirror")
	rest, status, ok := e.parseMixed(c.set, args, 2, max(2, len(args)))
	if !ok {
		return status
	}
	if c.Mirror = rest[0]; c.Mirror == "" || strings.Contains(c.Mirror, "/") {
		return usageError(c.set, "the first argument must be the name of the database")
	}
	return c.run(ctx, rest[1:])
}

func (e env) addBackend(ctx context.Context, args []string) int {
	c := e.newAddCommand(config.AddBackend, "DIR", "Adds a backend in DIR, which the server fills while clients work.\n")
	c.set.StringVar(&c.Role, "role", "", "`ROLE` of the backend: full (the default), async or spare")
	c.set.StringVar(&c.Host, "on", "", "`NAME` of the backend's host in a cluster; by default this host")
	return c.extend(ctx, args)
}

func (e env) addBackup(ctx context.Context, args []string) int {
	c := e.newAddCommand(config.AddBackup, "URL", "Adds a backup, and creates its archive. URL is a directory or s3://BUCKET/PREFIX.\n")
	c.set.StringVar(&c.KeyFile, "key-file", "", "encrypt the archive with the key in `FILE`, which is generated unless it exists")
	return c.extend(ctx, args)
}

// addCommand is one run of "zeoraid add".
type addCommand struct {
	env
	config.Edit
	set    *flag.FlagSet
	server adminFlags
	self   string // the flag -host
	dryRun bool

	path    string
	cfg     *config.Config // with the addition
	created setupWriter    // the new directories
}

func (e env) newAddCommand(kind, args, about string) *addCommand {
	c := &addCommand{env: e, set: e.newFlagSet("zeoraid add "+kind, args, about+addHelp), server: adminFlags{env: e}}
	c.Kind = kind
	c.server.registerConnection(c.set)
	c.set.StringVar(&c.self, "host", "", "`NAME` of this host in the <cluster>, as for serve")
	c.set.BoolVar(&c.dryRun, "dry-run", false, "print the new lines, and change nothing")
	return c
}

// extend runs a command that adds to an existing mirror.
func (c *addCommand) extend(ctx context.Context, args []string) int {
	c.set.StringVar(&c.Mirror, "mirror", "", "`NAME` of the mirror, if the server has several")
	c.set.StringVar(&c.Name, "name", "", "`NAME` of the "+c.Kind+"; by default the next free one")
	rest, status, ok := c.parseMixed(c.set, args, 1, 1)
	if !ok {
		return status
	}
	return c.run(ctx, rest)
}

func (c *addCommand) run(ctx context.Context, places []string) int {
	if slices.Contains(places, "") {
		return usageError(c.set, "an argument is empty")
	}
	for _, place := range places {
		if c.Kind != config.AddBackup || archiveurl.Scheme(place) == "" {
			place = cmdline.Path(place)
		}
		c.Places = append(c.Places, place)
	}
	c.KeyFile = cmdline.Path(c.KeyFile)
	if c.path = cmdline.Path(cmp.Or(c.server.config, c.site.path())); c.path == "" {
		return usageError(c.set, "name the configuration file with -config or $%s", configEnvVar)
	}
	file, err := conffile.Open(c.path)
	if err != nil {
		return c.refuse(err)
	}
	defer file.Close()
	if c.Edit, c.cfg, err = config.Add(c.path, file.Text, c.self, c.Addition); err != nil {
		return c.refuse(err)
	}
	if slices.Contains(containerConfigs(), c.path) {
		c.Obstacle = "it belongs to the container's image"
	}
	if obstacle := cmp.Or(c.Obstacle, file.Obstacle()); obstacle != "" {
		return c.explainEdit(obstacle)
	}
	if c.dryRun {
		c.printInsertions()
		return exitClean
	}
	return c.apply(ctx, file)
}

// refuse removes the new directories that are still empty, reports err and returns the exit status.
func (c *addCommand) refuse(err error) int { return c.created.fail(c.stderr, c.set.Name(), err) }

func (c *addCommand) printInsertions() {
	for _, v := range c.Insertions {
		printLine(c.stdout, "# after line %d of %s", v.After, v.File)
		io.WriteString(c.stdout, v.Text) // a write error cannot be reported
	}
}

// explainEdit prints what the operator must do instead, and returns the exit status.
func (c *addCommand) explainEdit(obstacle string) int {
	printLine(c.stderr, "%s: cannot edit %s, because %s; nothing was changed", c.set.Name(), c.path, obstacle)
	c.printInsertions()
	prepare := cmdline.Other("mkdir", append([]string{"-p", "-m", "750"}, c.Dirs...)...)
	if c.Kind == config.AddBackup {
		prepare = cmdline.Build(append([]string{"backup", "init"}, cmdline.ArchiveArgs(c.Places[0], c.KeyFile)...)...)
	}
	if c.Kind == config.AddBackup || len(c.Dirs) > 0 {
		c.printHint("as the server's user, run: " + prepare)
	}
	c.printHint("add these lines to the file, or to what generates it, and run: " + c.command("reload"))
	return exitFindings
}

// command returns a command line for the server of the file.
func (c *addCommand) command(words ...string) string {
	return c.server.target().Complete(cmdline.Build(append(words, "-config", c.path)...))
}

// apply makes the change, and returns the exit status.
func (c *addCommand) apply(ctx context.Context, file *conffile.File) int {
	isRunning, err := c.checkServer(ctx)
	if err != nil {
		c.reportUnknown(&c.server, "add "+c.Kind, err)
		return exitFindings
	}
	before := file.Text
	if err = c.prepare(ctx); err == nil {
		err = c.checkEdit(before)
	}
	if err == nil {
		err = file.Replace(c.Text)
	}
	if err != nil && file.Text == before {
		return c.refuse(err)
	} else if err != nil {
		return c.reportUncertain(err)
	}
	printLine(c.stdout, "edited %s", c.path)
	if c.Site == c.Mirror && c.Database != "" && !isGiven(c.set, "site") {
		printLine(c.stdout, "declared the new site %s; if the database belongs to another site, move its line there", c.Site)
	}
	switch {
	case c.cfg.Cluster != nil:
		c.printClusterSteps()
	case !isRunning:
		printLine(c.stdout, "no server answers at %s; the change takes effect at the next start or reload", c.server.client().URL)
		if quorum := c.raisedQuorum(); quorum > 0 {
			printLine(c.stdout, "the default write quorum rises, so commits then need %d backends in sync", quorum)
		}
	default:
		return c.reload(ctx, func() error { return file.Replace(before) })
	}
	return exitClean
}

// checkServer reports whether the server is running. It fails if a reload would apply other changes of the file.
func (c *addCommand) checkServer(ctx context.Context) (isRunning bool, _ error) {
	f := &c.server
	f.config = c.path // another server at the same address is refused
	if !f.adminGiven() && (c.cfg.Admin.Address == nil || os.Getenv(adminEnvVar) != "" && !isGiven(c.set, "config")) {
		f.url, _ = f.givenAddress()
		f.set = nil
	}
	if err := f.checkEnabled(); err != nil {
		return false, err
	}
	st, err := f.client().Status(f.withTarget(ctx))
	switch {
	case isNotListening(err):
		return false, nil
	case err != nil:
		return false, err
	case st.Cluster != nil && c.cfg.Cluster != nil && st.Cluster.Leader != c.cfg.Cluster.Self: // a reload reads only the leader's file
		return true, nil
	}
	end, err := f.client().Reload(f.withTarget(ctx), true, nil)
	switch {
	case err != nil:
		return true, err
	case end.Failure != nil:
		return true, &admin.Failure{Text: "nothing was changed, because a reload is refused already: " + end.Failure.Text, Hint: end.Failure.Hint}
	case len(end.Difference) > 0:
		return true, &admin.Failure{
			Text: "the file has other changes that are not applied: " + strings.Join(end.Difference, "; "),
			Hint: "undo them, or apply them with: " + c.command("reload"),
		}
	}
	return true, nil
}

// raisedQuorum returns the default write quorum of a standalone mirror if the addition raises it, and otherwise 0.
func (c *addCommand) raisedQuorum() int {
	m := c.mirror()
	if c.Kind != config.AddBackend || c.cfg.Cluster != nil || m.WriteQuorum != 0 {
		return 0
	}
	old := m.Members[:len(m.Members)-1]
	if quorum := defaultWriteQuorum(m.Members); quorum > defaultWriteQuorum(old) {
		return quorum
	}
	return 0
}

// checkEdit validates the edited file, and prints the warnings that the text before does not have.
func (c *addCommand) checkEdit(before string) error {
	old, oldErr := config.CheckText(c.path, before, c.self)
	r, err := config.CheckText(c.path, c.Text, c.self)
	if err := cmp.Or(oldErr, err); err != nil {
		return err
	}
	if len(r.Errors) > 0 {
		return &config.Error{Faults: r.Errors}
	}
	printFaults(c.stderr, "warning", slices.DeleteFunc(r.Warnings, func(w config.Fault) bool {
		return slices.ContainsFunc(old.Warnings, func(known config.Fault) bool { return known.Message == w.Message })
	}))
	if c.cfg.Cluster == nil && c.Kind != config.AddBackup {
		backends := c.mirror().Members
		known := sharedFileSystems(backends[:len(backends)-len(c.Dirs)])
		for _, text := range sharedFileSystems(backends)[len(known):] {
			printLine(c.stderr, "warning: %s", text)
		}
	}
	return nil
}

func (c *addCommand) mirror() *config.Mirror {
	i := slices.IndexFunc(c.cfg.Storages, func(v config.Storage) bool { return v.Name == c.Mirror })
	return c.cfg.Storages[i].Kind.(*config.Mirror)
}

// reload applies the edited file, and calls undo if the server refuses.
func (c *addCommand) reload(ctx context.Context, undo func() error) int {
	p := c.newProgress("reload", false)
	end, err := c.server.client().Reload(c.server.withTarget(ctx), false, p.message)
	p.clear()
	switch {
	case err != nil:
		return c.reportUncertain(err)
	case end.Failure == nil && len(end.Difference) == 0:
		return c.reportUncertain(errors.New("the server has found no change, so it may read another file"))
	case end.Failure == nil:
		c.printReload(&c.server, end)
		return exitClean
	case end.Failure.Kind == admin.KindClosed: // it may have been applied first
		return c.reportUncertain(end.Failure)
	}
	if err := undo(); err != nil {
		printLine(c.stderr, "%s: the reload was refused (%s), and the new section must be removed by hand: %v", c.set.Name(), end.Failure.Text, err)
		return exitFindings
	}
	status := c.refuse(fmt.Errorf("%s is as before, because the server has refused it: %s", c.path, end.Failure.Text))
	c.printHint(end.Failure.Hint)
	return status
}

func (c *addCommand) reportUncertain(err error) int {
	printLine(c.stderr, "%s: %s has been edited, but the outcome is unknown: %v", c.set.Name(), c.path, err)
	c.printHint("to finish, run: " + c.command("reload"))
	return exitUnknown
}

// printClusterSteps prints a command for the other hosts that has no default which depends on the host.
func (c *addCommand) printClusterSteps() {
	words := []string{"add", c.Kind}
	values := []string{"-mirror", c.Mirror, "-name", c.Name, "-on", c.Host, "-role", c.Role, "-key-file", c.KeyFile}
	if c.Kind == config.AddDatabase {
		words, values = append(words, c.Mirror), []string{"-site", c.Site, "-as", c.Database}
	}
	words = slices.Concat(words, c.Places, []string{"-config", c.path})
	for pair := range slices.Chunk(values, 2) {
		if pair[1] != "" {
			words = append(words, pair...)
		}
	}
	var steps []string
	if c.KeyFile != "" {
		steps = append(steps, "Copy "+c.KeyFile+" to the same place on the other hosts, for the server's user only.")
	}
	if c.self != "" {
		words = append(words, "-host", "NAME")
	}
	steps = append(steps, "On each host that lacks the section, run: "+cmdline.Build(words...))
	if c.Kind == config.AddBackend {
		steps = append(steps, "Restart host "+c.Host+". If it leads, first run: "+c.command("switchover"))
	}
	printSteps(c.stdout, append(steps, "Then, on any host, run: "+c.command("reload")))
}
