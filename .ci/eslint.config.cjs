// ESLint's recommended rules. Undefined names are left to tsc, which knows the browser's globals.
const { configs } = require("../target/tools/js/node_modules/@eslint/js");

module.exports = [configs.recommended, { rules: { "no-undef": "off" } }];
