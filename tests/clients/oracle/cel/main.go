// Command cel prints generated CEL expressions and Kubernetes' verdict on each, one JSON object per line. The first line
// is the schema of the variable `self`. The example `oracle` of shoal-cel reads the output.
package main

import (
	"bufio"
	"context"
	_ "embed"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"log"
	"math"
	"math/rand/v2"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/google/cel-go/cel"
	"github.com/google/cel-go/checker"
	"github.com/google/cel-go/common/types"
	"github.com/google/cel-go/common/types/ref"
	"github.com/google/cel-go/common/types/traits"
	kubejson "k8s.io/apimachinery/pkg/util/json"
	"k8s.io/apimachinery/pkg/util/version"
	"k8s.io/apiserver/pkg/authentication/user"
	"k8s.io/apiserver/pkg/authorization/authorizer"
	apiservercel "k8s.io/apiserver/pkg/cel"
	"k8s.io/apiserver/pkg/cel/environment"
	"k8s.io/apiserver/pkg/cel/library"
	"k8s.io/apiserver/pkg/cel/openapi"
	"k8s.io/kube-openapi/pkg/validation/spec"
)

//go:embed schema.json
var schemaJSON []byte

// A verdict is one line of the output.
type verdict struct {
	Expression string          `json:"expression"`
	Input      json.RawMessage `json:"input"`
	// Typed is set if `self` has the schema, as in a validation rule. Otherwise it is dyn, as in an admission policy.
	Typed bool `json:"typed"`
	// Fields has the keys compile, or type, estimate, cost and either error or result and absorbed.
	// It is empty after a panic.
	Fields map[string]string `json:"fields"`
}

type oracle struct {
	schema     spec.Schema
	root       *apiservercel.DeclType
	typed, dyn *cel.Env
}

func main() {
	seed := flag.Uint64("seed", 1, "seed of the generator")
	count := flag.Int("count", 1000, "number of generated expressions")
	flag.Usage = func() { log.Print("usage: cel [-seed N] [-count N] [EXPRESSION...]") }
	flag.Parse()

	o := newOracle()
	g := newGenerator(rand.New(rand.NewPCG(*seed, 0)))
	buffered := bufio.NewWriter(os.Stdout)
	out := json.NewEncoder(buffered)
	out.SetEscapeHTML(false)
	check(out.Encode(json.RawMessage(schemaJSON)))
	for _, expression := range flag.Args() {
		check(out.Encode(o.judge(expression, g.input(&o.schema), true)))
	}
	for n := 0; n < *count && flag.NArg() == 0; n++ {
		check(out.Encode(o.judge(g.expression(), g.input(&o.schema), n%3 != 0)))
	}
	check(buffered.Flush())
}

func newOracle() *oracle {
	o := &oracle{}
	check(json.Unmarshal(schemaJSON, &o.schema))
	o.root = openapi.SchemaDeclType(&o.schema, false).MaybeAssignTypeName("selfType")
	o.typed = newEnv(o.root.CelType(), o.root)
	o.dyn = newEnv(cel.DynType)
	return o
}

func newEnv(self *cel.Type, declared ...*apiservercel.DeclType) *cel.Env {
	set, err := environment.MustBaseEnvSet(version.MajorMinor(1, 36)).Extend(environment.VersionedOptions{
		IntroducedVersion: version.MajorMinor(1, 0),
		EnvOptions:        []cel.EnvOption{cel.Variable("self", self), cel.Variable("authorizer", library.AuthorizerType)},
		DeclTypes:         declared,
	})
	check(err)
	return set.NewExpressionsEnv()
}

func (o *oracle) judge(expression string, input any, typed bool) verdict {
	defer time.AfterFunc(time.Minute, func() { log.Fatalf("Kubernetes takes over a minute for %s", expression) }).Stop()
	encoded, err := json.Marshal(input)
	check(err)
	// Decoded again, so that numbers have the types that the API server would give them.
	var self any
	check(kubejson.Unmarshal(encoded, &self))
	env := o.dyn
	if typed {
		env, self = o.typed, openapi.UnstructuredToVal(self, &o.schema)
	}
	return verdict{expression, encoded, typed, o.run(env, expression, self, typed)}
}

func (o *oracle) run(env *cel.Env, expression string, self any, typed bool) (fields map[string]string) {
	// cel-go's checker panics on some expressions, such as `[?dyn(x)]`.
	defer func() {
		if recover() != nil {
			fields = map[string]string{}
		}
	}()
	ast, issues := env.Compile(expression)
	if issues != nil {
		return map[string]string{"compile": issues.String()}
	}
	program, err := env.Program(ast)
	if err != nil {
		return map[string]string{"compile": err.Error()}
	}
	fields = map[string]string{"type": cel.FormatCELType(ast.OutputType())}
	if typed {
		estimate, err := env.EstimateCost(ast, &library.CostEstimator{SizeEstimator: o})
		check(err)
		fields["estimate"] = fmt.Sprint(estimate.Max)
	}
	access := library.NewAuthorizerVal(&user.DefaultInfo{Name: "user"}, authorizer.AuthorizerFunc(authorize))
	variables := map[string]any{"self": self, "authorizer": access}
	result, details, err := program.Eval(variables)
	if cost := details.ActualCost(); cost != nil {
		fields["cost"] = fmt.Sprint(*cost)
	}
	if err != nil {
		fields["error"] = err.Error()
	} else {
		fields["result"] = render(result)
		if absorbsError(env, ast, variables) {
			fields["absorbed"] = "true"
		}
	}
	return fields
}

// absorbsError reports whether a part of an expression fails, as the left side of `1 / 0 == 1 || true` does.
func absorbsError(env *cel.Env, ast *cel.Ast, variables map[string]any) bool {
	program, err := env.Program(ast, cel.EvalOptions(cel.OptTrackState))
	check(err)
	_, details, _ := program.Eval(variables)
	return details.State() != nil && slices.ContainsFunc(details.State().IDs(), func(id int64) bool {
		value, _ := details.State().Value(id)
		return types.IsError(value)
	})
}

// EstimateSize takes sizes from the schema, as the validation of a CustomResourceDefinition does.
func (o *oracle) EstimateSize(node checker.AstNode) *checker.SizeEstimate {
	if len(node.Path()) == 0 {
		return nil
	}
	declared := o.root
	for _, step := range node.Path()[1:] {
		if step == "@items" || step == "@values" {
			declared = declared.ElemType
		} else if step == "@keys" {
			declared = declared.KeyType
		} else if field, ok := declared.Fields[step]; ok {
			declared = field.Type
		} else {
			return nil
		}
		if declared == nil {
			return nil
		}
	}
	return &checker.SizeEstimate{Max: uint64(declared.MaxElements)}
}

func (o *oracle) EstimateCallCost(string, string, *checker.AstNode, []checker.AstNode) *checker.CallEstimate {
	return nil
}

// authorize allows `get`, fails for `fail`, and returns the attributes as the reason.
func authorize(_ context.Context, a authorizer.Attributes) (authorizer.Decision, string, error) {
	reason := strings.Join([]string{a.GetUser().GetName(), a.GetVerb(), a.GetPath(), a.GetAPIGroup(), a.GetResource(),
		a.GetSubresource(), a.GetNamespace(), a.GetName()}, "|")
	switch a.GetVerb() {
	case "get":
		return authorizer.DecisionAllow, reason, nil
	case "fail":
		return authorizer.DecisionNoOpinion, reason, errors.New("failed")
	}
	return authorizer.DecisionNoOpinion, reason, nil
}

// render prints a value exactly, with its type. A library's value is printed as its type alone.
func render(value ref.Val) string {
	var parts []string
	switch v := value.(type) {
	case types.Double:
		if math.IsNaN(float64(v)) {
			return "NaN"
		}
		return fmt.Sprintf("double(%x)", math.Float64bits(float64(v)))
	case types.Bool, types.Int, types.Uint, types.String:
		return fmt.Sprintf("%s(%v)", v.Type().TypeName(), v.Value())
	case types.Bytes:
		return fmt.Sprintf("bytes(%x)", []byte(v))
	case types.Duration:
		return fmt.Sprintf("duration(%d)", v.Nanoseconds())
	case types.Timestamp:
		return fmt.Sprintf("timestamp(%d, %d)", v.Unix(), v.Nanosecond())
	case *types.Type:
		return fmt.Sprintf("type(%s)", v.TypeName())
	case *types.Optional:
		if !v.HasValue() {
			return "none"
		}
		return fmt.Sprintf("some(%s)", render(v.GetValue()))
	case traits.Mapper:
		for keys := v.Iterator(); keys.HasNext() == types.True; {
			key := keys.Next()
			parts = append(parts, render(key)+": "+render(v.Get(key)))
		}
		slices.Sort(parts)
		return "{" + strings.Join(parts, ", ") + "}"
	case traits.Lister:
		for items := v.Iterator(); items.HasNext() == types.True; {
			parts = append(parts, render(items.Next()))
		}
		return "[" + strings.Join(parts, ", ") + "]"
	}
	return value.Type().TypeName()
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
