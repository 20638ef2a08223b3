package mirrorfile

import (
	"io"
	"slices"

	"go.yaml.in/yaml/v3"

	"kagami/fsm/plan"
	"kagami/internal/config"
	"kagami/messages"
)

// File is a mirrors file in a form that encodes as YAML and as JSON.
type File struct {
	Mirrors map[string]Entry `json:"mirrors" yaml:"mirrors"`
}

// Entry is one mirror of a [File]. Create it with [Export].
type Entry struct {
	Topics  []string       `json:"topics" yaml:"topics"`
	Exclude *[]string      `json:"exclude,omitempty" yaml:"exclude,omitempty"` // nil for the default
	Config  map[string]any `json:"config" yaml:"config"`
}

// Export returns the declaration of a mirror. configs holds the configs that are set, and secrets the
// keys of those whose values are hidden. Applying the result to the same mirror changes nothing.
func Export(configs map[string]string, secrets []string, stored messages.TopicPatterns) Entry {
	patterns := stored.Declared()
	e := Entry{Topics: append([]string{}, patterns.Include...), Config: map[string]any{}}
	if !slices.Equal(patterns.Exclude, []string{messages.MirrorTopicsExcludeDefault}) {
		e.Exclude = new(append([]string{}, patterns.Exclude...))
	}
	for _, key := range config.DeclarableNames() {
		switch text, set := configs[key]; {
		case slices.Contains(secrets, key):
			e.Config[key] = map[string]bool{keyKeep: true}
		case set && patternKeys[key] == "":
			e.Config[key] = text
		}
	}
	return e
}

// Format writes f as YAML.
func Format(w io.Writer, f File) error {
	encoder := yaml.NewEncoder(w)
	encoder.SetIndent(2)
	if err := encoder.Encode(f); err != nil {
		return err
	}
	return encoder.Close()
}

type object = map[string]any

// Schema returns the file's JSON schema, ready to be encoded. It checks keys and types. Only [Parse]
// checks the values.
func Schema() map[string]any {
	configs := object{}
	for _, key := range config.DeclarableNames() {
		def := config.Mirror().Lookup(key)
		if patternKeys[key] == "" {
			configs[key] = object{
				"description": def.Doc,
				"allOf":       []object{{"$ref": "#/definitions/" + schemaKind(def)}},
			}
		}
	}
	mirror := closedObject(object{
		keyConfig: closedObject(configs, config.BootstrapServers),
		keyTarget: closedObject(object{
			keyConfig: object{
				"description": "The properties that kagami target add takes with --target-config.",
				"allOf":       []object{{"$ref": "#/definitions/secret"}},
			},
			keyReplicationFactor: object{
				"type":        "integer",
				"minimum":     1,
				"description": "Replicas of the topics that are created on the target.",
			},
			keyAcceptRisks: object{
				"type": "array", "items": object{"enum": plan.RiskKinds()},
				"description": "Add the target although its plan lists risks of these kinds.",
			},
			keyDedicated: object{
				"type":        "boolean",
				"description": "The target has no other users, so ACLs and quotas are copied whole.",
			},
		}, keyConfig),
	}, keyTopics, keyConfig)
	texts := object{"type": []string{"array", "string"}, "items": object{"type": "string"}}
	for key, own := range patternKeys {
		mirror["properties"].(object)[own] = object{
			"description": config.Mirror().Lookup(key).Doc,
			"allOf":       []object{texts},
		}
	}
	schema := closedObject(object{keyMirrors: object{
		"type":                 "object",
		"description":          "The mirrors, by name.",
		"additionalProperties": mirror,
	}}, keyMirrors)
	schema["$schema"] = "http://json-schema.org/draft-07/schema#"
	schema["title"] = "Kagami mirrors"
	schema["definitions"] = object{
		"secret": object{"anyOf": []object{
			closedObject(object{keyFile: object{
				"type":        "string",
				"description": "File with the value. A relative path starts at this file's directory.",
			}}, keyFile),
			closedObject(object{keyEnv: object{
				"type":        "string",
				"description": "Environment variable with the value.",
			}}, keyEnv),
			closedObject(object{keyKeep: object{"const": true, "description": "Keep the stored secret."}}, keyKeep),
		}},
		"list":   texts,
		"scalar": object{"type": []string{"string", "number", "boolean"}},
	}
	return schema
}

func schemaKind(def *config.Def) string {
	switch {
	case def.Sensitive():
		return "secret"
	case def.Type == config.TypeList:
		return "list"
	}
	return "scalar"
}

func closedObject(properties object, required ...string) object {
	return object{"type": "object", "additionalProperties": false, "properties": properties, "required": required}
}
