name: Feature request
description: Propose a new capability or a change of behaviour.
labels: [enhancement]
body:
  - type: markdown
    attributes:
      value: >-
        **Issues are public.** Do not paste alerts that are marked other than TLP:CLEAR, contact details, API tokens,
        keys, bundles or backups. Report vulnerabilities privately, as
        [SECURITY.md](https://github.com/vatra-mesh/vatra/blob/main/SECURITY.md) describes.
  - type: textarea
    id: need
    attributes:
      label: Use case
      description: What do you need to do, and how do you do it today?
    validations:
      required: true
  - type: textarea
    id: proposal
    attributes:
      label: Proposal
      description: If it involves several members, describe how it should behave during a partition.
