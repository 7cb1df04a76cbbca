package main

import (
	_ "embed"
	"log"
	"maps"
	"math/rand/v2"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"k8s.io/kube-openapi/pkg/validation/spec"
)

//go:embed grammar.txt
var grammar string

var hole = regexp.MustCompile(`\$\{([^}]*)\}`)

// Kubernetes expands the exponent of a quantity, which can take hours.
var hugeExponent = regexp.MustCompile(`[eE][-+]?\d{3}`)

type generator struct {
	random *rand.Rand
	// The productions of each kind, and the subset that contains no nested expression.
	productions, leaves map[string][]string
	// The kinds that are CEL types.
	kinds []string
	// The chance, in percent, that an operand has a wrong type, and that it is dynamic.
	wrong, dynamic int
}

func newGenerator(random *rand.Rand) *generator {
	g := &generator{random: random, productions: map[string][]string{}, leaves: map[string][]string{}}
	for line := range strings.Lines(grammar) {
		names, alternatives, ok := strings.Cut(strings.TrimSuffix(line, "\n"), " = ")
		if !ok || strings.HasPrefix(names, "#") {
			continue
		}
		for _, kind := range strings.Fields(names) {
			if g.productions[kind] == nil && isType(kind) {
				g.kinds = append(g.kinds, kind)
			}
			for _, production := range strings.Split(alternatives, " ; ") {
				g.productions[kind] = append(g.productions[kind], strings.ReplaceAll(production, "$T", kind))
			}
		}
	}
	for kind, productions := range g.productions {
		g.leaves[kind] = slices.DeleteFunc(slices.Clone(productions), func(production string) bool {
			return slices.ContainsFunc(hole.FindAllStringSubmatch(production, -1), func(match []string) bool {
				return isType(match[1])
			})
		})
		if len(g.leaves[kind]) == 0 {
			log.Fatalf("grammar.txt: %s has no production without nested expressions", kind)
		}
	}
	return g
}

func (g *generator) expression() string {
	g.wrong, g.dynamic = pick(g, []int{0, 0, 0, 15}), pick(g, []int{0, 0, 20})
	kind := pick(g, g.kinds)
	if g.random.IntN(3) > 0 {
		kind = pick(g, []string{"bool", "bool", "bool", "string", "string", "int"})
	}
	text := []rune(g.expand(kind, 1+g.random.IntN(4), nil))
	// A missing character usually causes a syntax error.
	if at := g.random.IntN(len(text)); g.random.IntN(25) == 0 {
		text = slices.Delete(text, at, at+1)
	}
	return string(text)
}

// expand generates an expression of a kind. `bound` maps the variables of enclosing comprehensions to their kinds.
func (g *generator) expand(kind string, depth int, bound map[string]string) string {
	choices := g.productions[kind]
	if depth <= 0 || strings.HasPrefix(kind, "~") {
		choices = g.leaves[kind]
	}
	for _, name := range slices.Sorted(maps.Keys(bound)) {
		if bound[name] == kind && g.random.IntN(2) == 0 {
			return name
		}
	}
	return hole.ReplaceAllStringFunc(pick(g, choices), func(match string) string {
		words := strings.Fields(match[2 : len(match)-1])
		inner := map[string]string{}
		maps.Copy(inner, bound)
		for _, binding := range words[1:] {
			name, kind, _ := strings.Cut(binding, ":")
			inner[name] = kind
		}
		return g.operand(words[0], depth-1-g.random.IntN(2), inner)
	})
}

func (g *generator) operand(kind string, depth int, bound map[string]string) string {
	if strings.HasPrefix(kind, "~") {
		return strconv.Quote(g.text(kind))
	}
	if !isType(kind) {
		return g.expand(kind, depth, bound)
	}
	if g.random.IntN(100) < g.wrong {
		// A map in place of a list would be iterated in random order.
		if other := pick(g, g.kinds); !slices.Contains([]string{"counts", "query", "any"}, other) {
			kind = other
		}
	}
	if g.random.IntN(100) < g.dynamic {
		return "dyn(" + g.expand(kind, depth, bound) + ")"
	}
	return g.expand(kind, depth, bound)
}

// text returns a sample, often with one or two characters inserted, replaced or deleted.
func (g *generator) text(kind string) string {
	text := []rune(pick(g, g.productions[kind]))
	for range pick(g, []int{0, 0, 0, 0, 1, 1, 2}) {
		at := g.random.IntN(len(text) + 1)
		inserted := []rune(pick(g, g.productions[kind]) + "0")
		text = slices.Replace(text, at, min(len(text), at+g.random.IntN(2)), []rune{pick(g, inserted)}[:g.random.IntN(2)]...)
	}
	if kind == "~quantity" && hugeExponent.MatchString(string(text)) {
		return g.text(kind)
	}
	return string(text)
}

// input generates a value that the schema allows. One optional field in eight is absent.
func (g *generator) input(schema *spec.Schema) any {
	switch {
	case len(schema.Enum) > 0:
		return pick(g, schema.Enum)
	case schema.Type.Contains("integer"):
		return g.random.IntN(8) - 2
	case schema.Type.Contains("number"):
		return float64(g.random.IntN(40)-10) / 4
	case schema.Type.Contains("boolean"):
		return g.random.IntN(2) == 0
	case schema.Type.Contains("string"):
		return g.text("~text")
	case schema.Type.Contains("array"):
		return g.items(schema)
	case schema.AdditionalProperties != nil:
		entries := map[string]any{}
		for range g.random.Int64N(*schema.MaxProperties + 1) {
			entries[pick(g, []string{"a", "b", "key"})] = g.input(schema.AdditionalProperties.Schema)
		}
		return entries
	}
	fields := map[string]any{}
	for _, name := range slices.Sorted(maps.Keys(schema.Properties)) {
		if property := schema.Properties[name]; slices.Contains(schema.Required, name) || g.random.IntN(8) > 0 {
			fields[name] = g.input(&property)
		}
	}
	return fields
}

func (g *generator) items(schema *spec.Schema) []any {
	listType, _ := schema.Extensions.GetString("x-kubernetes-list-type")
	items, seen := []any{}, map[any]bool{}
	for range g.random.IntN(5) {
		item := g.input(schema.Items.Schema)
		var key any = len(items)
		if listType == "set" {
			key = item
		} else if listType == "map" {
			key = item.(map[string]any)["name"]
		}
		if !seen[key] {
			seen[key] = true
			items = append(items, item)
		}
	}
	return items
}

func isType(kind string) bool {
	return !strings.HasPrefix(kind, "~") && !strings.HasPrefix(kind, "_")
}

func pick[T any](g *generator, choices []T) T {
	return choices[g.random.IntN(len(choices))]
}
