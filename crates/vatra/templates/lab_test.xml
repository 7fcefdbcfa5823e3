<?xml version="1.0" encoding="UTF-8"?>
<testsuites name="vatra lab test">
{%- for service in services %}
<testsuite name="{{ service.name }}" tests="{{ service.steps.len() }}" failures="{{ service.failures() }}" errors="{{ service.errors() }}" skipped="{{ service.skipped() }}">
{%- for case in service.steps %}
<testcase classname="{{ service.name }}" name="{{ case.step }}" time="{{ case.seconds }}">
{%- match case.outcome -%}
{%- when Outcome::Pass -%}
{%- when Outcome::Skipped { reason } -%}<skipped message="{{ reason }}"/>
{%- when Outcome::Void { reason } -%}<error message="the run is void: {{ reason }}"/>
{%- when Outcome::Fail(failure) -%}<failure message="{{ failure.problem }}">{{ failure.problem }}
Rule: {{ failure.rule.text }}
See: {{ failure.rule.link }}
Log: {{ failure.log.display() }}</failure>
{%- endmatch -%}
</testcase>
{%- endfor %}
</testsuite>
{%- endfor %}
</testsuites>
