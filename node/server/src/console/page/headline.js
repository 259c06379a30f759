// How the cluster is, above every page. The words are the node's, and those of `kv status`.

function showHeadline() {
    const unanswered = { severity: "bad", text: `This node has not responded since ${clock(state.cluster.now_ms)} UTC. The data below is from that time.`,
        findings: [{ advice: "To open the console of another node, run:", command: "kv console" }] };
    const { severity, text, findings: [first, ...others] } = state.isStale ? unanswered : state.cluster.headline;
    // A command that cannot be undone must not be one click away.
    const advice = ({ advice, command, runbook }) => runbook ?
        [runbook.advice, " ", make("a", { href: `/runbook/${runbook.section}`, target: "_blank" }, "Open the runbook")] : [advice, " ", command && toType(command)];
    // A screen reader is told what has happened, and not each new count.
    return make("section", { id: "headline", class: `is-${severity}`, "aria-label": "Cluster status" },
        make("p", { class: "first" }, text), make("span", { class: "unseen", role: "status" }, (first?.what ?? text).replace(/\d+ s /, "")),
        first && make("p", {}, advice(first)),
        others.length > 0 && make("ul", {}, others.map((finding) => make("li", {}, make("strong", {}, `${finding.what}. `), advice(finding)))));
}
