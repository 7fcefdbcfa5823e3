// Reads JSON from stdin, passes it to the CloudEvents SDK or Secvisogram's CSAF validator, and prints the result as JSON.

const load = file => import(require.resolve(`@secvisogram/csaf-validator-lib/${file}`));

const tasks = {
  async cloudevents(requests) {
    return requests.map(request => require('cloudevents').HTTP.toEvent(request)).filter(event => event.validate());
  },
  async csaf(documents) {
    const [{ default: validate }, tests] = await Promise.all([load('validate.js'), load('basic.js')]);
    const results = await Promise.all(documents.map(document => validate(Object.values(tests), document)));
    return results.flatMap(result => result.tests.flatMap(test => test.errors));
  },
};

tasks[process.argv[2]](JSON.parse(require('fs').readFileSync(0))).then(result => console.log(JSON.stringify(result)));
