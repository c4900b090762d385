package raidstorage

import (
	"context"
	"fmt"
	"strings"
	"time"
)

// A mirror that is a backend of another still answers after it has lost a disk, so the outer mirror stays optimal.
// Programs monitor only the outer one, which therefore repeats the inner one's problems as a warning.

const warningNested = "nested-mirror"

// nestedWatch keeps the warning about one nested mirror current, as long as its session is open.
type nestedWatch struct {
	s      *session
	warned bool
}

func (s *session) watchNested() {
	w := &nestedWatch{s: s}
	w.report() // the first status must already show it
	s.m.run(w.run)
}

func (w *nestedWatch) run() {
	s := w.s
	ctx, cancel := context.WithCancel(s.m.ctx)
	defer cancel()
	events := s.nested.Watch(ctx)
	ticker := time.NewTicker(healthCheckInterval) // not every change is an event, such as that s has replaced another storage
	defer ticker.Stop()
	for open := true; open; {
		w.report()
		select {
		case _, open = <-events:
		case <-s.replica.Quit():
			open = false
		case <-ticker.C:
		}
	}
	w.clear()
}

// report raises or clears the warning. Once the session has failed, the state of its backend says more.
func (w *nestedWatch) report() {
	m, b := w.s.m, w.s.b
	problems := problemsOf(w.s.nested.Status())
	isInUse := !w.s.dead.Load() && m.backendNamed(b.cfg.Name) == b
	if len(problems) == 0 || !isInUse {
		w.clear()
		return
	}
	w.warned = true
	m.SetWarning(Warning{Kind: warningNested, Backend: b.cfg.Name, Message: "nested mirror: " + strings.Join(problems, "; ")})
}

func (w *nestedWatch) clear() {
	if m := w.s.m; w.warned && !m.closing() { // a shutdown solves no problem
		w.warned = false
		m.ClearWarning(warningNested, w.s.Name())
	}
}

// problemsOf describes why a mirror needs attention.
func problemsOf(status Status) (problems []string) {
	if status.Condition != Optimal || status.Reason != "" {
		problems = append(problems, fmt.Sprintf("it is %v (%s)", status.Condition, status.Reason))
	}
	for _, w := range status.Warnings {
		problems = append(problems, w.String())
	}
	return problems
}
