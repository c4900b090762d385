package raidstorage

import (
	"fmt"
	"slices"
)

// This file lets encoding/json read a status or an event back.

// UnmarshalText decodes the name of a state. It returns an [*InvalidError] for an unknown name.
func (s *State) UnmarshalText(text []byte) error { return decodeName(s, "state", stateNames[:], text) }

// UnmarshalText decodes the name of a condition. It returns an [*InvalidError] for an unknown name.
func (c *Condition) UnmarshalText(text []byte) error {
	return decodeName(c, "condition", conditionNames[:], text)
}

func decodeName[T ~int](v *T, what string, names []string, text []byte) error {
	i := slices.Index(names, string(text))
	if i < 0 {
		return &InvalidError{Op: "decode " + what, Reason: fmt.Sprintf("unknown name %.40q", text)}
	}
	*v = T(i)
	return nil
}
