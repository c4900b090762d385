package raidstorage

import (
	"fmt"
	"slices"

	"github.com/zeoraid/raidstorage/storage"
)

// This file lets both versions of encoding/json write a status or an event, and read it back.

// Duration is the type of the durations in a status or a report; see [storage.Duration].
type Duration = storage.Duration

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
