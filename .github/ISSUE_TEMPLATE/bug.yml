name: Bug report
description: Report behaviour that is incorrect or differs from the documentation.
labels: [bug]
body:
  - type: markdown
    attributes:
      value: >-
        **Issues are public.** Do not paste alerts that are marked other than TLP:CLEAR, contact details, API tokens,
        keys, bundles or backups. Report vulnerabilities privately, as
        [SECURITY.md](https://github.com/vatra-mesh/vatra/blob/main/SECURITY.md) describes.
  - type: input
    id: version
    attributes:
      label: Version and platform
      description: The output of `vatra --version`, the operating system, and how you installed Vatra.
    validations:
      required: true
  - type: textarea
    id: problem
    attributes:
      label: Problem
      description: What did you expect, and what happened instead?
    validations:
      required: true
  - type: textarea
    id: steps
    attributes:
      label: Steps to reproduce
      description: Use invented alerts, in a lab if possible. For a simulator failure, give the commit and the seed.
    validations:
      required: true
  - type: textarea
    id: logs
    attributes:
      label: Logs
      description: The relevant log lines and the output of `vatra doctor`. Remove the addresses and names of your nodes.
      render: text
  - type: checkboxes
    id: disclosure
    attributes:
      label: Disclosure
      options:
        - label: This report contains no restricted alerts, contact details, tokens or keys.
          required: true
