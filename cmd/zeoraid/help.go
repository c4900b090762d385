package main

import (
	"bytes"
	"context"
	"flag"
	"fmt"
	"io"
	"strings"
	"time"

	"github.com/zeoraid/raidstorage/internal/text/release"
)

// helpSpec is the help of a command: either its subcommands, or its flags and arguments. Completion
// and the manual page are generated from it, so that each text exists once.
type helpSpec struct {
	commands []subcommand

	set   *flag.FlagSet // nil if the command has subcommands
	args  string        // such as "NAME" or "FILE..."
	about string
}

// helpOf returns the help of the command that words name. It ignores any further words.
func helpOf(words ...string) helpSpec {
	var s helpSpec
	e := env{stdout: io.Discard, stderr: io.Discard, now: time.Now, helpOnly: &s}
	e.execute(context.Background(), words) // with helpOnly set, commands return before they act
	return s
}

// manAbout describes what all commands have in common.
const manAbout = "Results go to standard output, as text or, with -json, as one JSON object per line. Progress and errors go to\n" +
	"standard error. Flags take one dash or two, and a value follows a space or \"=\"."

func (e env) man(_ context.Context, args []string) int {
	set := e.newFlagSet("zeoraid man", "", "Prints the manual page, which contains the help of all commands. To read it, run:\n\n"+
		"  zeoraid man | man -l -")
	if status, ok := e.parse(set, args, 0, 0); !ok {
		return status
	}
	if _, err := e.stdout.Write(manPage(release.Parse(buildInfo().Main.Version).String())); err != nil {
		return exitUnknown
	}
	return exitClean
}

// manPage returns the manual page in man(7) format.
func manPage(version string) []byte {
	p := &manWriter{}
	p.request("TH", "ZEORAID", "1", "", "zeoraid "+version, "User Commands")
	p.request("SH", "NAME")
	p.text("zeoraid - serve, administer and check replicated ZODB databases")
	p.request("SH", "SYNOPSIS")
	p.request("B", "zeoraid")
	p.text("COMMAND [flags] ...")
	p.request("SH", "DESCRIPTION")
	p.text(manAbout)
	p.request("SH", "CONNECTION FLAGS")
	p.flags(connectionFlags())
	p.request("SH", "COMMANDS")
	p.commands(helpOf().commands)
	p.request("SH", "SEE ALSO")
	p.text("zeoraid.conf(5)")
	return p.Bytes()
}

// manWriter builds a document in man(7) format.
type manWriter struct{ bytes.Buffer }

// request writes a request with its arguments.
func (p *manWriter) request(name string, args ...string) {
	p.WriteString("." + name)
	for _, a := range args {
		p.WriteString(` "` + strings.ReplaceAll(escapeMan(a), `"`, `\(dq`) + `"`)
	}
	p.WriteString("\n")
}

// text writes a paragraph. Indented lines are not reflowed.
func (p *manWriter) text(s string) {
	literal := false
	for line := range strings.Lines(strings.TrimSpace(s)) {
		line = strings.TrimSuffix(line, "\n")
		if indented := strings.HasPrefix(line, "  "); indented != literal && line != "" {
			p.WriteString(map[bool]string{true: ".nf\n", false: ".fi\n"}[indented])
			literal = indented
		}
		if line == "" || strings.HasPrefix(line, "Exit status:") {
			p.WriteString(".sp\n")
		}
		if line == "" {
			continue
		}
		p.WriteString(`\&` + escapeMan(line) + "\n") // \& keeps a leading dot from starting a request
	}
	if literal {
		p.WriteString(".fi\n")
	}
}

func escapeMan(s string) string {
	return strings.NewReplacer(`\`, `\e`, "-", `\-`).Replace(s)
}

// commands writes the help of commands and, recursively, of their subcommands.
func (p *manWriter) commands(commands []subcommand, before ...string) {
	for _, v := range commands {
		words := append(before[:len(before):len(before)], v.name)
		s := helpOf(words...)
		if s.set == nil {
			p.commands(s.commands, words...)
			continue
		}
		p.request("SS", strings.TrimSpace("zeoraid "+strings.Join(words, " ")+" [flags] "+s.args))
		p.text(s.about)
		own, connection := ownFlags(s.set)
		p.flags(own)
		if connection != "" {
			p.request("PP")
			p.text("It also takes the CONNECTION FLAGS.")
		}
	}
}

func (p *manWriter) flags(set *flag.FlagSet) {
	set.VisitAll(func(f *flag.Flag) {
		kind, usage := flag.UnquoteUsage(f)
		p.request("TP")
		p.request("B", strings.TrimSpace("-"+f.Name+" "+kind))
		if f.DefValue != "" && f.DefValue != "false" && f.DefValue != "0" && f.DefValue != "0s" {
			usage += fmt.Sprintf(" (default %s)", f.DefValue)
		}
		p.text(usage)
	})
}
