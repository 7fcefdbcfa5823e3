<?xml version="1.0" encoding="UTF-8"?>
<testsuites name="vatra verify">
{%- for suite in suites %}
  <testsuite name="{{ suite.name }}" tests="{{ suite.checks.len() }}" failures="{{ suite.failures() }}" errors="0">
  {%- for check in suite.checks %}
    <testcase classname="{{ suite.name }}" name="{{ check.name }}">
    {%- if check.problems.is_empty() %}
      <system-out>{{ check.summary }}</system-out>
    {%- else %}
      <failure message="{{ check.summary }}">
      {%- for problem in check.problems %}
{{ self::printable(problem) }}
      {%- endfor %}
      </failure>
    {%- endif %}
    </testcase>
  {%- endfor %}
  </testsuite>
{%- endfor %}
</testsuites>
