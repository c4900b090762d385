//go:build long

package gatewaymodel

import (
	"testing"
)

func TestEachRuleIsNeeded(t *testing.T) {
	t.Parallel()
	for _, model := range models {
		for _, rule := range model.rules {
			t.Run(string(rule), func(t *testing.T) {
				found, _ := model.explore(rule)
				if found == nil {
					t.Fatal("nothing goes wrong without this rule")
				}
				t.Log(found)
			})
		}
	}
}

func TestTheKnownLimitHasACounterexample(t *testing.T) {
	t.Parallel()
	found, _ := Votes(Rivals, 2)
	if found == nil {
		t.Fatal("the model need not leave this out")
	}
	t.Log(found)
}
