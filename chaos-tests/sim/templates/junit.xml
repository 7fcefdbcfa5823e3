<?xml version="1.0" encoding="UTF-8"?>
<testsuite name="{{ outcome.scenario }}" tests="{{ cases.len() }}" failures="{{ failures }}" skipped="{{ skipped }}" time="{{ outcome.wall_s|fmt("{:.3}") }}">
{%- for (name, status, details) in cases %}
<testcase classname="{{ outcome.scenario }}" name="{{ name }}">
{%- match status -%}
{%- when InvariantStatus::Pass -%}
{%- when InvariantStatus::Fail -%}<failure>{{ details }}{{ outcome.reproduce }}</failure>
{%- when InvariantStatus::NotTested -%}<skipped message="{{ details }}"/>
{%- endmatch -%}
</testcase>
{%- endfor %}
</testsuite>
