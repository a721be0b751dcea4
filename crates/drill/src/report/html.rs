//! A report as one HTML file.

use jiff::Timestamp;
use maud::{DOCTYPE, Markup, PreEscaped, html};

use super::text::pods_text;
use super::{Report, Verdict, chart, time_text};
use crate::finding::Severity;
use crate::timeline::duration_text;

const STYLE: &str = include_str!("style.css");
/// The page lists at most this many findings. A defect can cause thousands in a long run.
const FINDINGS_MAX: usize = 100;

pub(super) fn page(report: &Report) -> Markup {
    let tone = match report.verdict {
        Verdict::Passed => "good",
        Verdict::Failed | Verdict::Refused => "bad",
        Verdict::Interrupted => "warn",
    };
    let began_at = Timestamp::from_millisecond(report.heading.began_at_ms.cast_signed()).unwrap_or_default();
    html! {
        (DOCTYPE)
        html lang="en" {
            head {
                meta charset="utf-8";
                meta name="viewport" content="width=device-width, initial-scale=1";
                meta http-equiv="Content-Security-Policy" content="default-src 'none'; style-src 'unsafe-inline'";
                title { (report.heading.title) }
                style { (PreEscaped(STYLE)) }
            }
            body { main {
                h1 { (report.heading.title) }
                p.muted { (began_at.strftime("%Y-%m-%d %H:%M UTC").to_string()) ". " (report.heading.subject.join(" ")) }
                p.verdict.(tone) { (report.conclusion()) }
                @if report.pulls.total > 0 { (figures(report)) }
                @if !report.findings.is_empty() { (findings(report)) }
                @if report.pulls.total > 0 { section { h2 { "Timeline" } (chart::figure(report)) } }
                @if !report.failed_pulls.is_empty() { (failed_pulls(report)) }
                @if !report.pods.is_empty() { (pods(report)) }
                @if !report.faults.is_empty() || !report.skipped.is_empty() { (faults(report)) }
            } }
        }
    }
}

fn figures(report: &Report) -> Markup {
    let pulls = &report.pulls;
    let figures = [
        ("Faults", report.faults.len().to_string()),
        ("Pulls checked", pulls.total.to_string()),
        ("Failed as expected", (pulls.failed - pulls.unexpected).to_string()),
        ("Failed unexpectedly", pulls.unexpected.to_string()),
        ("Median pull", time_text(pulls.median_seconds)),
        ("Slowest pull", time_text(pulls.slowest_seconds)),
    ];
    html! { dl.figures { @for (name, value) in figures { div { dt { (name) } dd { (value) } } } } }
}

fn findings(report: &Report) -> Markup {
    let n_unlisted = report.findings.len().saturating_sub(FINDINGS_MAX);
    html! { section {
        h2 { "Findings" }
        ul.findings { @for finding in report.findings.iter().take(FINDINGS_MAX) { li {
            @match finding.severity {
                Severity::Failure => { span.label.bad { "failure" } }
                Severity::Advice => { span.label.warn { "advice" } }
            }
            div {
                (finding.text)
                @if let Some(remedy) = &finding.remedy { p.muted { "To do: " (remedy) } }
            }
        } } }
        @if n_unlisted > 0 { p.muted { "The JSON report has " (n_unlisted) " more." } }
    } }
}

fn failed_pulls(report: &Report) -> Markup {
    html! { section {
        h2 { "Why pulls failed" }
        table {
            tr { th.number { "Pulls" } th { "Expected" } th { "Cause" } }
            @for cause in &report.failed_pulls { tr {
                td.number { (cause.count) }
                td { @if cause.expected { span.label.plain { "yes" } } @else { span.label.bad { "no" } } }
                td { (cause.explanation) p.muted { "First error: " (cause.first_error) } }
            } }
        }
    } }
}

fn pods(report: &Report) -> Markup {
    let noticed = report.pods.iter().filter_map(|pod| Some((pod, pod.noticed()?)));
    let noticed: Vec<_> = noticed.take(FINDINGS_MAX).collect();
    html! { section {
        h2 { "What pods noticed" }
        p { (pods_text(&report.pods)) "." }
        @if !noticed.is_empty() { table {
            tr { th.number { "At" } th { "Node" } th.number { "Took" } th { "The pod" } }
            @for (pod, noticed) in noticed { tr {
                td.number { (chart::clock(pod.began)) }
                td { (pod.node) }
                td.number { (duration_text(pod.seconds())) }
                td { (noticed) }
            } }
        } }
    } }
}

fn faults(report: &Report) -> Markup {
    html! { section {
        h2 { "Faults" }
        table {
            tr {
                th.number { "No." } th.number { "At" } th { "Fault" } th.number { "Recovered after" }
                th.number { "Pulls" } th.number { "Failed" } th.number { "Slowest" }
            }
            @for (position, row) in report.faults.iter().enumerate() { tr {
                td.number { (position + 1) }
                td.number { (chart::clock(row.fault.began)) }
                td { (row.fault.name) p.muted { (row.fault.evidence) } }
                td.number { (row.recovery_text()) }
                td.number { (row.pulls.total) }
                td.number { (row.pulls.failed) }
                td.number { (time_text(row.pulls.slowest_seconds)) }
            } }
            @for skipped in &report.skipped { tr {
                td {} td {}
                td colspan="5" { (skipped.name) p.muted { "Skipped: " (skipped.reason) } }
            } }
        }
    } }
}
