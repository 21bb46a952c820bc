// A Prometheus that scrapes the members, and evaluates alerting rules.

package main

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"net/url"
	"os"
	"os/exec"
	"strings"
	"time"

	. "etcdclients/harness"
)

const (
	prometheusAddress = "127.0.0.1:9090"
	// A usual interval would see a brief state, such as a shutdown, only in some trials.
	scrapeInterval = time.Second
	// Quorate's rules and etcd's each look for their name in that of the job.
	scrapeJob = "quorate-etcd"
)

type prometheus struct {
	*cluster
	started time.Time
}

type labels map[string]string

// A sample is one element of the result of a query.
type sample struct {
	Metric labels
	// The time and the value.
	Value [2]json.Number
}

func (s sample) number() float64 { return Must(s.Value[1].Float64()) }

func startPrometheus(c *cluster, ruleFiles []string) prometheus {
	type object = map[string]any
	interval := scrapeInterval.String()
	targets := c.each(func(m *member) string {
		return strings.TrimPrefix(m.metricsURL(), "http://")
	})

	// JSON is also YAML.
	configFile := c.dataPath("prometheus.yaml")
	Check(os.WriteFile(configFile, Must(json.Marshal(object{
		"global":     object{"scrape_interval": interval, "evaluation_interval": interval},
		"rule_files": ruleFiles,
		"scrape_configs": []object{
			{"job_name": scrapeJob, "static_configs": []object{{"targets": targets}}},
		},
	})), 0o644))

	p := prometheus{c, time.Now()}
	c.startProcess("prometheus", exec.Command("prometheus",
		"--config.file="+configFile,
		"--storage.tsdb.path="+c.dataPath("prometheus"),
		"--web.listen-address="+prometheusAddress))

	p.waitForScrapes()
	return p
}

func (p prometheus) waitForScrapes() {
	p.waitFor("Prometheus to scrape every member", func(context.Context) error {
		if count := len(p.query("up == 1")); count < len(p.members) {
			return fmt.Errorf("it reaches %d", count)
		}
		return nil
	})
}

// rulesPerFile returns the number of rules that Prometheus has loaded from each file.
func (p prometheus) rulesPerFile() map[string]int {
	var data struct {
		Groups []struct {
			File  string
			Rules []any
		}
	}
	p.get("rules?type=alert", &data)

	counts := map[string]int{}
	for _, group := range data.Groups {
		counts[group.File] += len(group.Rules)
	}
	return counts
}

// expectHealthyRules ends the trial if the last evaluation of a rule has failed.
func (p prometheus) expectHealthyRules() {
	var data struct {
		Groups []struct {
			Rules []struct{ Name, Health, LastError string }
		}
	}
	p.get("rules", &data)

	for _, group := range data.Groups {
		for _, rule := range group.Rules {
			Expect(rule.Health == "ok", "cannot evaluate %s: %s", rule.Name, rule.LastError)
		}
	}
}

func (p prometheus) query(expression string) []sample {
	var data struct{ Result []sample }
	p.get("query?query="+url.QueryEscape(expression), &data)
	return data.Result
}

// get decodes the data of a response of the HTTP API.
func (p prometheus) get(path string, data any) {
	target := "http://" + prometheusAddress + "/api/v1/" + path

	p.waitFor("a response from Prometheus", func(ctx context.Context) error {
		request := Must(http.NewRequestWithContext(ctx, http.MethodGet, target, nil))
		body, err := send(http.DefaultClient, request)
		if err != nil {
			return err
		}

		defer body.Close()
		return json.NewDecoder(body).Decode(&struct{ Data any }{data})
	})
}
