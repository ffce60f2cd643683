// Command porcupine checks that a history of tests/kv/support/chaos.py is linearizable.
//
//	porcupine FILE TIMEOUT
//
// It prints a JSON object with porcupine's verdict on each key: "Ok", "Illegal", or "Unknown" if the search for that
// key took longer than TIMEOUT, such as 60s. The model below shares no code with our own checker.
package main

import (
	"encoding/json"
	"log"
	"math"
	"os"
	"strings"
	"time"

	"github.com/anishathalye/porcupine"
)

// An operation is one request and its reply. Times are in seconds.
type operation struct {
	Key      string
	Kind     string
	Argument any
	Reply    any
	Called   float64
	// Returned is nil if the outcome is unknown. The operation may then take effect at any later time, or never.
	Returned *float64
}

// couldReply reports whether the client saw the expected reply, or none at all.
func (o operation) couldReply(expected any) bool {
	return o.Returned == nil || o.Reply == expected
}

// step applies an operation to the value of a key, and reports whether its reply was correct.
//
// The value is nil for a missing key, a float64 for a counter, and otherwise a string. A list is the string of its items,
// each followed by a comma, so that all values can be compared with ==.
func step(value, input, _ any) (bool, any) {
	o := input.(operation)
	text, _ := value.(string)
	switch o.Kind {
	case "get":
		if items, isList := o.Reply.([]any); isList {
			return joinItems(items) == text, value
		}
		return o.Reply == value, value
	case "set":
		return true, o.Argument
	case "swap":
		return o.couldReply(value), o.Argument
	case "cas":
		expectedAndNew := o.Argument.([]any)
		if value != expectedAndNew[0] {
			return o.couldReply(false), value
		}
		return o.couldReply(true), expectedAndNew[1]
	case "add":
		total, _ := value.(float64)
		total += o.Argument.(float64)
		return o.couldReply(total), total
	case "append":
		text += o.Argument.(string)
		return o.couldReply(float64(len(text))), text
	case "push":
		text += o.Argument.(string) + ","
		return o.couldReply(float64(strings.Count(text, ","))), text
	case "pop":
		first, rest, hasItems := strings.Cut(text, ",")
		if !hasItems {
			return o.couldReply(nil), value
		}
		return o.couldReply(first), rest
	}
	panic("unknown kind of operation: " + o.Kind)
}

func joinItems(items []any) string {
	text := ""
	for _, item := range items {
		text += item.(string) + ","
	}
	return text
}

// wasRead reports whether any read returned the token. Each token is unique, and ends with a semicolon.
func wasRead(token string, operations []operation) bool {
	for _, o := range operations {
		text, _ := o.Reply.(string)
		if o.Kind == "get" && (strings.HasPrefix(text, token) || strings.Contains(text, ";"+token)) {
			return true
		}
	}
	return false
}

// convert returns the operations on one key in porcupine's form.
//
// It leaves out unanswered reads, which say nothing, and unanswered appends that no read saw, whose possible orders
// would make the search explode. Every history ends with a read, so these appends had no effect. Leaving out a write
// cannot make an illegal history pass, because an unanswered write may always be ordered last.
func convert(operations []operation) []porcupine.Operation {
	var converted []porcupine.Operation
	for _, o := range operations {
		returned := int64(math.MaxInt64)
		if o.Returned != nil {
			returned = nanoseconds(*o.Returned)
		} else if o.Kind == "get" {
			continue
		} else if o.Kind == "append" && !wasRead(o.Argument.(string), operations) {
			continue
		}
		converted = append(converted, porcupine.Operation{Input: o, Call: nanoseconds(o.Called), Return: returned})
	}
	return converted
}

func nanoseconds(seconds float64) int64 {
	return int64(seconds * float64(time.Second))
}

func readHistory(path string) map[string][]operation {
	content, err := os.ReadFile(path)
	if err != nil {
		log.Fatal(err)
	}
	var history []operation
	if err := json.Unmarshal(content, &history); err != nil {
		log.Fatalf("cannot parse %s: %v", path, err)
	}
	byKey := map[string][]operation{}
	for _, o := range history {
		byKey[o.Key] = append(byKey[o.Key], o)
	}
	return byKey
}

func main() {
	if len(os.Args) != 3 {
		log.Fatal("usage: porcupine FILE TIMEOUT")
	}
	timeout, err := time.ParseDuration(os.Args[2])
	if err != nil {
		log.Fatal(err)
	}
	model := porcupine.Model{Init: func() any { return nil }, Step: step}
	verdicts := map[string]porcupine.CheckResult{}
	for key, operations := range readHistory(os.Args[1]) {
		verdicts[key] = porcupine.CheckOperationsTimeout(model, convert(operations), timeout)
	}
	if err := json.NewEncoder(os.Stdout).Encode(verdicts); err != nil {
		log.Fatal(err)
	}
}
