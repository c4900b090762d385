package main

import (
	"bytes"
	"context"
	"flag"
	"fmt"
	"io"
	"strings"
	"time"

	"github.com/zeoraid/raidstorage/internal/release"
)

// helpSpec is what the help of a command says: the verbs that it has, or its flags and the other
// arguments. Completion and the manual page are made from it, so that each text is there once.
type helpSpec struct {
	commands []subcommand

	set   *flag.FlagSet // nil if it has verbs
	args  string        // such as "NAME" or "FILE..."
	about string
}

// helpOf returns the shape of the command that the words are. What follows the verbs that there
// are is not looked at.
func helpOf(words ...string) helpSpec {
	var s helpSpec
	e := env{stdout: io.Discard, stderr: io.Discard, now: time.Now, helpOnly: &s}
	e.execute(context.Background(), words) // it ends before it does anything
	return s
}

// manAbout is what all verbs have in common.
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

// manPage makes the page in the language of man(7).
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
	p.request("SH", "COMMANDS")
	p.commands(helpOf().commands)
	p.request("SH", "SEE ALSO")
	p.text("zeoraid.conf(5)")
	return p.Bytes()
}

// manWriter is text in the language of man(7).
type manWriter struct{ bytes.Buffer }

// request writes a request with its arguments.
func (p *manWriter) request(name string, args ...string) {
	p.WriteString("." + name)
	for _, a := range args {
		p.WriteString(` "` + strings.ReplaceAll(escapeMan(a), `"`, `\(dq`) + `"`)
	}
	p.WriteString("\n")
}

// text writes text, whose indented lines stay as they are.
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
		p.WriteString(`\&` + escapeMan(line) + "\n") // a line that begins with a dot is no request
	}
	if literal {
		p.WriteString(".fi\n")
	}
}

func escapeMan(s string) string {
	return strings.NewReplacer(`\`, `\e`, "-", `\-`).Replace(s)
}

// commands writes the help of verbs and of those below them.
func (p *manWriter) commands(commands []subcommand, before ...string) {
	for _, v := range commands {
		if v.isAlias() {
			continue
		}
		words := append(before[:len(before):len(before)], v.name)
		s := helpOf(words...)
		if s.set == nil {
			p.commands(s.commands, words...)
			continue
		}
		p.request("SS", strings.TrimSpace("zeoraid "+strings.Join(words, " ")+" [flags] "+s.args))
		p.text(s.about)
		s.set.VisitAll(func(f *flag.Flag) {
			kind, usage := flag.UnquoteUsage(f)
			p.request("TP")
			p.request("B", strings.TrimSpace("-"+f.Name+" "+kind))
			if f.DefValue != "" && f.DefValue != "false" && f.DefValue != "0" && f.DefValue != "0s" {
				usage += fmt.Sprintf(" (default %s)", f.DefValue)
			}
			p.text(usage)
		})
	}
}
