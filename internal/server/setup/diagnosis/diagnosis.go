// Package diagnosis carries the facts behind a warning of the election service, from the check that
// finds them to the admin API.
package diagnosis

import (
	"cmp"
	"slices"
)

// Report is a warning and its meaning. The zero value means that there is no problem.
type Report struct {
	Text string
	// Obstacle is the problem that rules out a failover, and Brief is Text without that conclusion. Both
	// are empty if there is no such problem.
	Obstacle, Brief string
	// Down lists the endpoints that are down although the service has a quorum.
	Down []string
}

// NoFailover returns the report of a problem that rules out a failover. rest continues the sentence, and
// starts with its punctuation.
func NoFailover(obstacle, rest string) Report {
	return Report{Text: obstacle + ", so failover is not possible" + rest, Obstacle: obstacle, Brief: obstacle + rest}
}

// Join combines two reports. The first obstacle counts.
func Join(a, b Report) Report {
	if a.Text == "" {
		return b
	}
	if b.Text == "" {
		return a
	}
	both := Report{Text: a.Text + "; " + b.Text, Obstacle: cmp.Or(a.Obstacle, b.Obstacle), Down: slices.Concat(a.Down, b.Down)}
	switch {
	case a.Obstacle != "":
		both.Brief = a.Brief + "; " + b.Text
	case b.Obstacle != "":
		both.Brief = a.Text + "; " + b.Brief
	}
	return both
}
